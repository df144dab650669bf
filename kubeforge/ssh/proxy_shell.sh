#!/bin/sh
# The SHELL of our ssh processes, with which they start a ProxyCommand or ProxyJump: -c "exec ssh ...".
# With `ControlMaster auto` and no ControlPersist, the first jump connection would carry all later ones, and
# cut them when it closes. So it may use a master that the user has opened, but must not become one.
shell=${KUBEFORGE_SSH_USER_SHELL:-/bin/sh}
command=${2#exec }
program=${command%% *}
case $1:$program in
  -c:ssh | -c:*/ssh)
    arguments=${command#"$program"}
    if "$shell" -c "exec $program -G $arguments" </dev/null 2>/dev/null | grep -qx 'controlpersist no'; then
      exec "$shell" -c "exec $program -o ControlMaster=no $arguments"
    fi
    ;;
esac
exec "$shell" "$@"
