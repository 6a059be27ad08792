# Functions that derive the image's parts from Debian's packages alone. images/build caches their results.

# base TAR: installs the locked packages into an archive, with their licenses but no other documentation.
base() {
	local options=() path sum
	mkdir "$work/repository"
	while read -r _ _ sum; do cp "$cache/debs/$sum.deb" "$work/repository/"; done < <(locked base)
	(cd "$work/repository" && apt-ftparchive packages . >Packages &&
		apt-ftparchive -o APT::FTPArchive::Release::Suite=$suite -o APT::FTPArchive::Release::Codename=$suite \
			release . >../Release && mv ../Release .)
	for path in 'doc/*' man locale info lintian bug zoneinfo; do options+=(--dpkgopt="path-exclude=/usr/share/$path/*"); done
	SOURCE_DATE_EPOCH=$(locked epoch) mmdebstrap --mode=root --format=tar --variant=essential \
		--include="$(installed_names | paste -sd,)" --architectures=amd64 --aptopt='APT::Install-Recommends "false"' \
		--dpkgopt=force-unsafe-io "${options[@]}" --dpkgopt='path-include=/usr/share/doc/*/copyright' \
		$suite "$1.part" "deb [trusted=yes] copy:$work/repository ./" >&2
	mv "$1.part" "$1"
	say "Debian installed"
}

# pack DIR: writes a reproducible cpio archive to standard output.
pack() {
	find "$1" -exec touch -h -d "@$(locked epoch)" {} +
	(cd "$1" && find . -print0 | LC_ALL=C sort -z | cpio -0 -o -H newc -R 0:0 --quiet --reproducible)
}

# copy_firmware FROM TO: copies the firmware that the modules below TO/modules declare from FROM/firmware.
copy_firmware() {
	local name file
	find "$2/modules" -name '*.ko*' -exec modinfo -F firmware {} + | sort -u | while read -r name; do
		for file in "$1"/firmware/$name; do
			[ ! -f "$file" ] || install -D -m644 "$file" "$2/${file#"$1"/}"
		done
	done
}

# microcode FIRMWARE FILE: makes the uncompressed archives with which an initrd must begin for early loading.
microcode() {
	mkdir -p "$work/amd/kernel/x86/microcode"
	cat "$1"/amd-ucode/*.bin >"$work/amd/kernel/x86/microcode/AuthenticAMD.bin"
	iucode_tool -q --write-earlyfw="$2" "$1/intel-ucode"
	pack "$work/amd" >>"$2"
}

# kernel DIR: makes DIR/root with the kernel and the modules and firmware that an appliance may need, DIR/microcode,
# and DIR/efi with the signed boot loaders.
kernel() {
	local all=$work/unpacked root=$1.part/root version tree file
	rm -rf "$1.part"
	mkdir -p "$root"/{boot,usr/lib} "$1.part/efi"
	unpack 'kernel|firmware|loader' "$all"
	mv "$all/usr/lib/modules" "$root/usr/lib/"
	version=$(ls "$root/usr/lib/modules")
	tree=$root/usr/lib/modules/$version
	(cd "$tree/kernel" && rm -rf sound drivers/{accel,gpu,media,staging,infiniband/ulp/opa_vnic,isdn,bluetooth,iio,leds,comedi,accessibility,android,gnss,greybus,parport,pcmcia,firewire,thunderbolt,soundwire,hid/amd-sfh-hid} \
		drivers/input/{touchscreen,joystick,tablet,gameport} drivers/net/{wireless,can,hamradio,wan,ieee802154,arcnet,fddi,wwan,slip,ppp,plip} drivers/usb/{gadget,misc,atm,serial,image} \
		net/{bluetooth,wireless,mac80211,nfc,can,ax25,rose,netrom,mac802154,ieee802154,6lowpan,atm,appletalk,phonet,batman-adv,tipc,dccp,sctp,rxrpc,x25,lapb} \
		fs/{afs,ceph,bcachefs,smb/server,nfsd,ocfs2,gfs2,jfs,reiserfs,btrfs,f2fs,ubifs,jffs2,coda,9p,orangefs,hfs,hfsplus,ufs,minix,nilfs2,affs,befs,bfs,efs,qnx4,qnx6,sysv,omfs,zonefs})
	rm -f "$tree"/{build,source}
	depmod -b "$root/usr" "$version"
	mv "$all/boot/vmlinuz-$version" "$root/boot/vmlinuz"
	copy_firmware "$all/usr/lib" "$root/usr/lib"
	microcode "$all/usr/lib/firmware" "$1.part/microcode"
	(cd "$all" && cp --parents usr/share/doc/*/copyright "$root/")
	for file in shim/{shim,mm}x64.efi grub/x86_64-efi-signed/{grub,gcd}x64.efi; do
		cp "$all/usr/lib/$file.signed" "$1.part/efi/${file##*/}"
	done
	mv "$1.part" "$1"
	say "kernel $version unpacked"
}
