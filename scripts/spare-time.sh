#!/usr/bin/env bash
# Runs a command in processor time that nothing else wants.
# Usage: spare-time.sh COMMAND...
# Linux shares the processors among sessions first, and `nice` counts only within one: so it gets its own.
# Source: sched(7), "The autogroup feature".
setsid --wait sh -c 'echo 19 2>/dev/null >/proc/self/autogroup; exec nice -n 19 "$@"' sh "$@" &
session=$!
trap 'kill -- -"$session"' HUP INT TERM
wait "$session"
