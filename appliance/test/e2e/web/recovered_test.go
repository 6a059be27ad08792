package web

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab/labtest"
)

// TestAfterARepair puts recovered images back, and clones an unverified snapshot.
func TestAfterARepair(t *testing.T) {
	s := newSingleNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"image create Volume1/a.img --size 8MiB", "image create Volume1/b.img --size 8MiB",
		"image create Volume1/c.img --size 8MiB", "snapshot create Volume1/c.img --name monday",
		"volume offline Volume1"))
	mount, err := s.lab.Mount(s.empty.Path, "by-hand", "xfs", 0)
	labtest.Check(t, err)
	root := mount.Path
	labtest.Check(t, errors.Join(os.Mkdir(root+"/lost+found", 0o700),
		os.Rename(root+"/a.img", root+"/lost+found/131"), os.Rename(root+"/b.img", root+"/lost+found/132"),
		unix.Removexattr(root+"/lost+found/132", "trusted.lunar.origin"),
		unix.Removexattr(root, "trusted.lunar.owner"), mount.Close()))
	labtest.Check(t, s.node.Script(s.ctx, "volume online Volume1"))

	s.signIn("operator", password)
	s.navigate("images")
	s.awaitText("A repair has moved 2 images to lost+found")
	s.screenshotVariants("images-recovered")
	s.clickButtons("Put all back …", "Put back")
	s.awaitText("1 image put back, 1 left in lost+found")
	s.awaitText("A repair has moved 1 image to lost+found")
	s.clickButtons("Put back …")
	s.typeInto("path", "b.img")
	s.clickButtons("Put back")
	s.awaitText("Volume1/lost+found/132 is now Volume1/b.img")

	s.click(row("c.img"))
	s.awaitText("unverified: ")
	s.click(`document.querySelector('[data-key="Clone monday"]')`)
	s.clickButtons("Clone unverified snapshot")
	s.awaitText("is a clone of Volume1/c.img@monday")
	labtest.Check(t, s.node.Script(s.ctx, "image show Volume1/a.img", "image show Volume1/b.img"))
	s.checkNoErrors()
}
