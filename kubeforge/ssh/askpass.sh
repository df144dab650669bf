#!/bin/sh
# ssh runs this with a prompt as its argument, and reads the reply. The secrets come from the environment.
# A jump host's ssh runs it too, and must not get the machine's password.
case $1 in
  "Enter passphrase for "*) reply=$KUBEFORGE_SSH_PASSPHRASE ;;
  "$KUBEFORGE_SSH_LOGIN's password:"* | "($KUBEFORGE_SSH_LOGIN) "*[Pp]assword*) reply=$KUBEFORGE_SSH_PASSWORD ;;
  *) reply= ;;
esac
if [ -n "$reply" ]; then
  printf '%s\n' "$reply"
elif [ -n "$KUBEFORGE_SSH_USER_ASKPASS" ]; then
  unset KUBEFORGE_SSH_PASSWORD KUBEFORGE_SSH_PASSPHRASE
  exec "$KUBEFORGE_SSH_USER_ASKPASS" "$@"
else
  printf 'unanswered prompt: %s\n' "$1" >&2
  exit 1
fi
