#!/bin/sh
# packages.sh SET...: installs those Debian packages of the named sets that this machine lacks.
# Sets: build, client, go, bench, guest, beneath, initiator, san, manual, backup, shares, link, uml, md, peers, proxmox, libvirt, kubernetes, deb, release, oci, nspawn, bmc, dhcp, image, vm, web, xfstests.
# The set client has drbd-utils for the programs of 0.8, which the upgrade tests and the benchmark of mirrors run.
set -eu

packages_of() {
	case $1 in
	build) echo gcc libc6-dev git clang-14 llvm-14 prometheus cpio systemd strace ;;
	client) echo curl jq xfsprogs e2fsprogs mount util-linux qemu-utils qemu-block-extra qemu-system-common fdisk \
		libnbd-bin libiscsi-bin fio fuse3 iproute2 qemu-guest-agent ntfs-3g user-mode-linux kmod xz-utils zstd bzip2 \
		libnet-http-perl libio-socket-ssl-perl libjson-perl liburi-perl drbd-utils nftables ;;
	go) echo golang-go ca-certificates ;;
	bench) echo gcc libc6-dev libiscsi-dev fio xfsprogs util-linux iproute2 ;;
	bench-qemu) echo socat linux-perf procps libfaketime ;;
	guest) echo qemu-system-x86 openssl ;;
	beneath) echo qemu-system-x86 kmod ;;
	initiator) echo open-iscsi multipath-tools udev dmsetup socat ;;
	san) echo dmsetup open-iscsi nvme-cli ;;
	manual) echo qemu-system-x86 curl jq openssl socat zstd ;;
	link) echo vde-wirefilter iproute2 ethtool nftables rsync ;;
	backup) echo restic rclone ;;
	shares) echo rclone nfs-common nfs-ganesha nfs-ganesha-vfs samba openssl ;;
	proxmox) echo qemu-system-x86 ovmf lvm2 rsync libanyevent-perl libauthen-pam-perl libclone-perl \
		libcrypt-openssl-random-perl libcrypt-openssl-rsa-perl libdevel-cycle-perl libdigest-hmac-perl libfile-chdir-perl \
		libfilesys-df-perl libio-multiplex-perl liblinux-inotify2-perl libmime-base32-perl libnet-dbus-perl libnet-ip-perl \
		libnet-ldap-perl libnet-subnet-perl libnetaddr-ip-perl libposix-strptime-perl librrds-perl libstring-shellquote-perl \
		libtimedate-perl libuuid-perl libwww-perl libxml-libxml-perl libyaml-libyaml-perl ;;
	libvirt) echo qemu-system-x86 libvirt-daemon libvirt-clients libvirt-daemon-driver-storage-iscsi-direct libxml2-utils ;;
	kubernetes) echo buildah mmdebstrap openssl procps libseccomp2 ;;
	uml) echo patchelf debian-archive-keyring ;;
	md) echo mdadm dmsetup ;;
	peers) echo tgt ;;
	deb) echo debhelper git ;;
	release) echo apt-utils mmdebstrap umoci gpg gpg-agent gpgv openssl ;;
	oci) echo skopeo ;;
	nspawn) echo systemd-container mmdebstrap openssh-client ;;
	bmc) echo openipmi ipmitool fence-agents ;;
	dhcp) echo dnsmasq-base ethtool mmdebstrap procps ;;
	image) echo mmdebstrap apt-utils curl squashfs-tools grub-pc-bin grub-efi-amd64-bin grub-common mtools dosfstools fdisk \
		cpio kmod zstd bc xorriso iucode-tool qemu-utils openssl debian-archive-keyring ;;
	vm) echo qemu-system-x86 qemu-utils ovmf gnupg libfaketime ;;
	web) echo chromium fonts-inter nginx-light openssl prometheus ;;
	xfstests) echo git gcc make autoconf automake libtool xfslibs-dev uuid-dev libacl1-dev libaio-dev libcap-dev liburing-dev \
		libgdbm-dev libgdbm-compat-dev attr acl bc file gawk perl psmisc ;;
	*) echo "packages.sh: no set $1" >&2 && exit 2 ;;
	esac
}

installed=" $(dpkg-query -W -f '${db:Status-Status} ${Package}\n' | sed -n 's/^installed //p' | tr '\n' ' ')"
missing=
for set in "$@"; do
	for package in $(packages_of "$set"); do
		case $installed in
		*" $package "*) ;;
		*) missing="$missing $package" ;;
		esac
	done
done
[ -n "$missing" ] || exit 0

# apt refuses to run twice at a time, and targets may run side by side.
exec 9>/run/lunar-packages.lock
flock 9
echo "installing:$missing"
export DEBIAN_FRONTEND=noninteractive
# A package must not start its service here: tgt's would take port 3260.
policy=/usr/sbin/policy-rc.d
if [ ! -e $policy ]; then
	printf '#!/bin/sh\nexit 101\n' >$policy
	chmod +x $policy
	trap 'rm -f $policy' EXIT
fi
apt-get update -q
# shellcheck disable=SC2086 # a list of package names
apt-get install -qy --no-install-recommends $missing </dev/null
