package transfer

import (
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// makeSources makes two disks of 8 MiB, and what people bring of them.
const makeSources = `set -e
for d in one two; do
  head -c 3M /dev/urandom >$d.raw; truncate -s 8M $d.raw; printf 'g\nn\n\n\n\nw\n' | fdisk $d.raw >/dev/null
  qemu-img convert -O vmdk -o subformat=streamOptimized $d.raw $d.vmdk
done
cat >vm.ovf <<END
<Envelope><References><File id="1" href="one.vmdk"/><File id="2" href="two.vmdk"/></References>
<DiskSection><Disk diskId="a" fileRef="1"/><Disk diskId="b" fileRef="2"/></DiskSection></Envelope>
END
sha256sum --tag vm.ovf one.vmdk two.vmdk >vm.mf; tar cf vm.ova vm.ovf vm.mf one.vmdk two.vmdk
qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse two.raw split.vmdk
qemu-img convert -O qcow2 two.raw two.qcow2; zstd -q two.qcow2
split -d -a 9 -b 1000000 two.vmdk chunks.vmdk.
truncate -s 8M large.raw; printf 'g\nn\n\n\n\nw\n' | fdisk -b 4096 large.raw >/dev/null
mkdir scratch`

// TestWhatPeopleBring imports packages, and checks that a refused file leaves the image that it should replace.
func TestWhatPeopleBring(t *testing.T) {
	ctx, l := openLab(t)
	n, err := l.Lunard(ctx, lab.Config{})
	labtest.Check(t, err)
	addVolume(ctx, t, l, n, "V", "xfs", 512*mib)
	device, err := l.LoopSectors("4kn", 8*mib, 4096)
	labtest.Check(t, err)
	const warns = ` --json 2>said | jq -r '.warnings[]' | grep 'sectors of 4096' && grep 'no partitions' said`
	for _, line := range []string{
		makeSources,
		"test $(lunarctl image import vm.ova V/vm.img --json | jq -r '.furtherDisks[].path') = vm-2.img",
		"lunarctl image export V/vm.img - | cmp - one.raw",
		"lunarctl image export V/vm-2.img - | cmp - two.raw",
		"for f in split.vmdk two.qcow2.zst chunks.vmdk.000000000 'vm.ovf --disk 2'; do " +
			"lunarctl image import $f V/b.img --force && lunarctl image export V/b.img - | cmp - two.raw || exit; done",
		"lunarctl image import large.raw V/file.img" + warns,
		"lunarctl image import - V/pipe.img --size 8M <large.raw" + warns,
		"lunarctl image import " + device.Path + " V/device.img" + warns,
	} {
		if out, err := shell(ctx, t, l, n, line); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
	}

	run(ctx, t, "mount", "-t", "tmpfs", "-o", "size=1M", "none", l.Path("scratch"))
	defer run(ctx, t, "umount", l.Path("scratch"))
	const replace = " V/vm.img --force"
	for _, tt := range [][2]string{
		{"head -c -512 two.qcow2 >cut; lunarctl image import cut" + replace, "truncated"},
		{"head -c 4M two.raw >cut; lunarctl image import cut" + replace, "may be truncated"},
		{"head -c 4M two.raw | lunarctl image import - --size 4M" + replace, "may be truncated"},
		{"head -c 4M vm.ova >cut; lunarctl image import cut --disk 1" + replace, "truncated within two.vmdk"},
		{"echo no | dd of=two.vmdk bs=1 seek=1M conv=notrunc; lunarctl image import two.vmdk" + replace,
			"was not imported"},
		{"lunarctl image import vm.ovf --disk 2" + replace, "checksum"},
		{"lunarctl image import vm.ova" + replace, "has 2 disks"},
		{"TMPDIR=scratch lunarctl image import two.qcow2.zst" + replace, "no space left"},
	} {
		if out, err := shell(ctx, t, l, n, tt[0]); err == nil || !strings.Contains(out, tt[1]) {
			t.Errorf("%s: %v, want %q\n%s", tt[0], err, tt[1], out)
		}
	}
	if out, err := shell(ctx, t, l, n,
		`test -z "$(ls -A scratch)" && lunarctl image export V/vm.img - | cmp - one.raw`); err != nil {
		t.Errorf("after the refusals: %v\n%s", err, out)
	}
	for _, name := range []string{"vm", "vm-2", "b", "file", "pipe", "device"} {
		ctl(ctx, t, n, "image", "delete", "V/"+name+".img", "--force")
	}
	checkNoLeftovers(ctx, t, n, l)
}
