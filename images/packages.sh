# Functions that get Debian's packages, for images/build and images/lock. The caller sets here and cache, and
# defines die.
suite=trixie
mirror=${MIRROR:-http://deb.debian.org}
snapshot=${SNAPSHOT-http://snapshot.debian.org/archive}
lock_file=$here/packages.lock

hash_of() { cat "$@" | sha256sum | cut -c1-12; }
# locked KIND: prints the lock's lines of a kind, which is a regular expression.
locked() { sed -nE "s/^($1) //p" "$lock_file"; }
installed_names() { grep -vE '^(#|[a-z]+:|$)' "$here/packages.list"; }

# download URL FILE: prints the HTTP status, and fails unless the file is complete.
download() { curl -fsL --retry 3 --connect-timeout 20 --max-time 900 -w '%{http_code}' -o "$2" "$1"; }

# fetch_locked: downloads and verifies the locked packages that the cache lacks. If Debian has removed a package, it
# sets superseded to the file's name and fails. Any other error ends the build, so that a network fault never changes
# what is built.
fetch_locked() {
	local path sum file status time
	time=$(date -u -d "@$(locked epoch)" +%Y%m%dT%H%M%SZ)
	mkdir -p "$cache/debs"
	while read -r path _ sum; do
		file=$cache/debs/$sum.deb
		[ ! -e "$file" ] || continue
		if ! status=$(download "$mirror/$path" "$file.part"); then
			[[ $status == 404 || $status == 410 ]] || die "cannot download $mirror/$path (HTTP status $status)"
			superseded=${path##*/}
			[ -n "$snapshot" ] && download "$snapshot/${path/\//\/$time\/}" "$file.part" >/dev/null || return 1
		fi
		sha256sum --status -c <<<"$sum $file.part" || die "$path does not have the checksum in $lock_file"
		mv "$file.part" "$file" || die "cannot write $file"
	done < <(locked 'base|kernel|loader|firmware')
}

# fetch_packages: fills the cache, and sets lock_file to the lock that the build uses. A superseded package renews the
# whole lock, since its successor may depend on other new versions. The cache keeps the renewed lock for later builds.
fetch_packages() {
	local superseded missing
	! fetch_locked || return 0
	missing=$superseded
	[ -z "${LOCKED:-}" ] || die "Debian no longer serves $missing, and LOCKED is set; images/lock makes a new lock"
	lock_file=$cache/renewed-$(hash_of "$here/packages.list" "$here/packages.lock").lock
	if [ ! -e "$lock_file" ] || ! fetch_locked; then
		"$here/lock" "$lock_file" || die "Debian no longer serves $missing, and the lock cannot be renewed"
		fetch_locked || die "$mirror lists $superseded but does not serve it; try again later"
	fi
	{
		echo "NOTICE: Debian no longer serves $missing."
		echo "This image differs from images/packages.lock. It uses these packages, verified by Debian's signatures:"
		grep -vxFf "$here/packages.lock" "$lock_file" | sed -nE 's|^[a-z]+ \S*/(\S+\.deb) .*|  \1|p'
	} >&2
}

# unpack KIND DIR: extracts the locked packages of a kind.
unpack() {
	local sum
	while read -r _ _ sum; do dpkg-deb -x "$cache/debs/$sum.deb" "$2"; done < <(locked "$1")
}
