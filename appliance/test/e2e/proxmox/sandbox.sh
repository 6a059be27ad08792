#!/bin/bash
# sandbox.sh NAME PROGRAM...: runs a program as a host with its own name, initiator name, /run and
# changes to the system's folders.
set -euo pipefail
[ "$1" = --inside ] || exec unshare --mount --uts "$0" --inside "$@"
hostname "$2"
mount -t tmpfs -o mode=755 none /run
for folder in /etc /usr /var/lib /var/log /var/cache; do
	layers=/run/sandbox$folder
	mkdir -p "$layers"/{upper,work}
	mount -t overlay -o "lowerdir=$folder,upperdir=$layers/upper,workdir=$layers/work" none $folder
done
mkdir -p /run/lock /etc/iscsi
echo "InitiatorName=iqn.2026-01.example:$2" >/etc/iscsi/initiatorname.iscsi
echo "127.0.0.1 localhost $2" >/etc/hosts
exec "${@:3}"
