package ext4grow

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestGrowExt4ByService grows a file system from a thread without capabilities.
func TestGrowExt4ByService(t *testing.T) {
	loop, dir := loopdev.Scratch(t, 256<<20, loopdev.Options{}), t.TempDir()
	must(t, exec.Command("mkfs.ext4", "-q", "-b", "4096", loop.Path, "128M").Run())
	fs, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	must(t, err)
	defer unix.Close(fs)
	must(t, unix.FsconfigSetString(fs, "source", loop.Path))
	must(t, unix.FsconfigCreate(fs))
	mount, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(mount)
	fd, err := unix.Openat(mount, ".", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	root := os.NewFile(uintptr(fd), "root")
	defer root.Close()

	t.Chdir(dir) // its path may be too long for a socket
	const socket = "socket"
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: socket})
	must(t, err)
	defer l.Close()
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		defer l.Close()
		var none [2]unix.CapUserData
		err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0])
		if err == nil {
			err = Grow(root, 256<<20/4096, socket)
		}
		result <- err
	}()
	conn, err := l.AcceptUnix()
	if err != nil {
		t.Fatal("the service was not asked:", <-result)
	}
	defer conn.Close()
	file, err := conn.File()
	must(t, err)
	defer file.Close()
	must(t, Serve(file))
	err = <-result
	if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); has != 1 && errors.Is(err, unix.EPERM) {
		t.Skip("needs CAP_SYS_RESOURCE: make suite NAME=san runs it")
	}
	must(t, err)
	var stat unix.Statfs_t
	if err := unix.Fstatfs(fd, &stat); err != nil || stat.Blocks*4096 < 200<<20 {
		t.Errorf("%d blocks, %v", stat.Blocks, err)
	}
}

// FuzzRequest checks that the service refuses and closes descriptors that are not of an ext4.
func FuzzRequest(f *testing.F) {
	f.Add(make([]byte, requestBytes))
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, data []byte) {
		var pipe [2]int
		must(t, unix.Pipe2(pipe[:], unix.O_CLOEXEC|unix.O_NONBLOCK))
		defer unix.Close(pipe[0])
		if handle(data, nil) == 0 || handle(data, unix.UnixRights(pipe[1])) == 0 {
			t.Error("accepted")
		}
		_, err := unix.Read(pipe[0], make([]byte, 1)) // EAGAIN while the other end is open
		must(t, err)
	})
}
