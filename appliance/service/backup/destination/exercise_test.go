package destination

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// needProgram skips tests that start restic or rclone dozens of times, except in their suite.
func needProgram(t *testing.T, name string) string {
	t.Helper()
	program, err := exec.LookPath(name)
	if err != nil || os.Getenv("LUNAR_LONG") == "" {
		t.Skipf("needs %s: make suite NAME=backup runs it", name)
	}
	return program
}

func wantEmpty(t *testing.T, dir string) {
	t.Helper()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the test has left %v, %v", left, err)
	}
}

// openBucket opens dir as a remote that cannot rename. before is shell code that precedes each run of rclone.
func openBucket(t *testing.T, dir, before string) Store {
	t.Helper()
	const features = `[ $1 != backend ] || { echo '{"Features":{"Move":false}}'; exit; }`
	rclone := needProgram(t, "rclone")
	return openScripted(t, "rclone", dir,
		"for last; do :; done\n"+features+"\n"+before+"\nexec "+rclone+` "$@"`)
}

func TestExerciseOfAFolder(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(t.Context(), Options{Location: dir, Timeout: time.Minute})
	must(t, err)
	defer s.Close()
	must(t, Exercise(t.Context(), s, true))
	wantEmpty(t, dir)

	must(t, Exercise(t.Context(), openAsNFS(t, dir), true))
	wantEmpty(t, dir)
}

func TestExerciseFindsASmallDisk(t *testing.T) {
	dir := t.TempDir()
	must(t, unix.Mount("none", dir, "tmpfs", 0, "size=12m"))
	defer func() { must(t, unix.Unmount(dir, 0)) }()
	s, err := Open(t.Context(), Options{Location: dir, Timeout: time.Minute})
	must(t, err)
	defer s.Close()
	if err := Exercise(t.Context(), s, true); !strings.Contains(fmt.Sprint(err), "as a merge does") {
		t.Error(err)
	}
	wantEmpty(t, dir)
}

func TestExerciseOfRclone(t *testing.T) {
	needProgram(t, "rclone")
	for want, before := range map[string]string{
		"<nil>":                 "",
		"replace an image file": `case "$*" in copyto*/image) exit 1; esac`,
		"delete files":          `case "$*" in deletefile*/small) [ -e once ] || { touch once; exit 0; }; esac`,
	} {
		t.Run(want, func(t *testing.T) {
			dir := t.TempDir()
			err := Exercise(t.Context(), openBucket(t, dir, before), true)
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Error(err)
			}
			wantEmpty(t, dir)
		})
	}
}

func TestExerciseOfRestic(t *testing.T) {
	restic, dir := needProgram(t, "restic"), t.TempDir()
	const password = "export RESTIC_PASSWORD=hunter2; "
	must(t, exec.CommandContext(t.Context(), "sh", "-c", password+"restic init -q -r "+dir).Run())
	must(t, Exercise(t.Context(), openScripted(t, "restic", dir, password+"exec "+restic+` "$@"`), true))
	wantEmpty(t, dir+"/snapshots")
	if packs, _ := filepath.Glob(dir + "/data/*/*"); len(packs) > 0 {
		t.Errorf("the test has left %q", packs)
	}
}

func TestExerciseWritesNothingToALockedRepository(t *testing.T) {
	s := openScripted(t, "restic", "/far",
		`case $1 in snapshots) echo [];; list) echo 1f2e;; unlock) ;; *) exit 1; esac`)
	if err := Exercise(t.Context(), s, true); !errors.Is(err, ErrLocked) {
		t.Error(err)
	}
}

// Whatever becomes of the copy, the next run finds the new content, and completes the merge.
func TestMergeByCopyKeepsAGoodFile(t *testing.T) {
	needProgram(t, "rclone")
	for name, c := range map[string]struct {
		before string
		works  bool
	}{
		"ETags are no MD5 sums":  {`case "$*" in *--ignore-checksum*) ;; copyto*) rm "$last"; exit 1; esac`, true},
		"the server cannot copy": {`case "$*" in *--disable=Copy*) ;; copyto*) exit 1; esac`, true},
		"every copy is wrong":    {`[ $1 != copyto ] || { printf bad >"$last"; exit; }`, false},
		"nothing is copied":      {`[ $1 != copyto ] || exit 0`, false},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, dir := t.Context(), t.TempDir()
			file := filepath.Join(dir, testFile)
			must(t, os.Mkdir(filepath.Dir(file), 0o700))
			must(t, os.WriteFile(file, []byte("old"), 0o600))
			s := openBucket(t, dir, c.before)
			_, err := s.List(ctx)
			must(t, err)
			if _, err := s.Put(ctx, testFile, textContent("new"), readAll); (err == nil) != c.works {
				t.Fatalf("Put: %v", err)
			}
			if !c.works { // only NAME.part is left
				t.Setenv("PATH", strings.SplitN(os.Getenv("PATH"), ":", 2)[1])
				s = openBucket(t, dir, "")
				_, err = s.List(ctx)
				must(t, err)
				must(t, s.Claim(ctx, path.Dir(testFile)))
			}
			files, _ := filepath.Glob(file + "*")
			if got, _ := os.ReadFile(file); string(got) != "new" || len(files) != 1 {
				t.Errorf("the file has %q, and the folder %q", got, files)
			}
		})
	}
}

// A merge has ended before it has read its copy back, or before it has begun the copy. The next run deletes NAME.part.
func TestPartIsComparedWithItsCopyBeforeDeletion(t *testing.T) {
	needProgram(t, "rclone")
	oldHead, newHead := strings.Repeat("o", headSize), strings.Repeat("n", headSize)
	for name, c := range map[string]struct{ found, want string }{
		"wrong copy": {newHead + "bad", newHead + "new"},
		"good copy":  {newHead + "new", newHead + "new"},
		"no copy":    {oldHead + "old", oldHead + "old"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, image := t.TempDir(), path.Dir(testFile)+"/a@1.qcow2"
			file := filepath.Join(dir, image)
			must(t, os.Mkdir(filepath.Dir(file), 0o700))
			must(t, os.WriteFile(file, []byte(c.found), 0o600))
			must(t, os.WriteFile(file+partSuffix, []byte(newHead+"new"), 0o600))
			s := openBucket(t, dir, "")
			_, err := s.List(t.Context())
			must(t, err)
			must(t, s.Delete(t.Context(), []Entry{{Name: image, Version: partSuffix}}))
			files, _ := filepath.Glob(file + "*")
			if got, _ := os.ReadFile(file); string(got) != c.want || len(files) != 1 {
				t.Errorf("the file ends with %q, and the folder has %q", got[min(len(got), headSize):], files)
			}
		})
	}
}

// crashedMerge returns the store of the next run after a merge whose copy has had that effect on the image file.
func crashedMerge(t *testing.T, dir, image, effect string) Store {
	t.Helper()
	file, searchPath := filepath.Join(dir, image), os.Getenv("PATH")
	must(t, os.Mkdir(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte("old"), 0o600))
	s := openBucket(t, dir, `[ ! -e dead ] || exit 1; [ $1 != copyto ] || { touch dead; `+effect+`; exit 1; }`)
	_, err := s.List(t.Context())
	must(t, err)
	if _, err := s.Put(t.Context(), image, textContent("merged"), readAll); err == nil {
		t.Fatal("the merge has succeeded")
	}
	t.Setenv("PATH", searchPath)
	return openBucket(t, dir, "")
}

func wantOnlyFile(t *testing.T, file, want string) {
	t.Helper()
	files, _ := filepath.Glob(file + "*")
	if got, _ := os.ReadFile(file); string(got) != want || len(files) != 1 {
		t.Errorf("the file has %q, and the folder %q", got, files)
	}
}

// If a rename fails, rclone copies the file in place.
func TestCrashInAMoveKeepsThePart(t *testing.T) {
	rclone, ctx, dir := needProgram(t, "rclone"), t.Context(), t.TempDir()
	image := path.Dir(testFile) + "/a@1.qcow2"
	file := filepath.Join(dir, image)
	must(t, os.Mkdir(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte("old"), 0o600))
	const crash = `[ ! -e dead ] || exit 1; [ $1 != moveto ] || { touch dead; printf me >"$6"; exit 1; }; `
	s := openScripted(t, "rclone", dir, crash+"exec "+rclone+` "$@"`)
	_, err := s.List(ctx)
	must(t, err)
	if _, err := s.Put(ctx, image, textContent("merged"), readAll); err == nil {
		t.Fatal("the merge has succeeded")
	}
	s = openScripted(t, "rclone", dir, "exec "+rclone+` "$@"`)
	_, err = s.List(ctx)
	must(t, err)
	must(t, s.Claim(ctx, path.Dir(image)))
	wantOnlyFile(t, file, "merged")
}

func TestCrashAfterABadCopyKeepsThePart(t *testing.T) {
	needProgram(t, "rclone")
	image := path.Dir(testFile) + "/a@1.qcow2"
	for name, effect := range map[string]string{
		"wrong size": `printf me >"$last"`, "wrong header": `printf XXrged >"$last"`, "no copy": "true",
	} {
		t.Run(name, func(t *testing.T) {
			ctx, dir := t.Context(), t.TempDir()
			s := crashedMerge(t, dir, image, effect)
			entries, err := s.List(ctx)
			if err != nil || !slices.Equal(entries, []Entry{{Name: image, Size: int64(len("merged"))}}) {
				t.Errorf("the listing is %v, %v", entries, err)
			}
			must(t, readBack(ctx, s, image, "", func(r io.Reader) error {
				got, err := io.ReadAll(r)
				if string(got) != "merged" {
					t.Errorf("a restore reads %q", got)
				}
				return err
			}))
			if name == "wrong size" {
				must(t, s.Delete(ctx, []Entry{{Name: image, Version: partSuffix}}))
			} else {
				must(t, s.Claim(ctx, path.Dir(image)))
			}
			wantOnlyFile(t, filepath.Join(dir, image), "merged")
		})
	}
}

// The marker that the test begins with has no NAME.part, so it must not vouch for the upload.
func TestRefusedCopyLeavesTheOldFile(t *testing.T) {
	ctx, dir, image := t.Context(), t.TempDir(), path.Dir(testFile)+"/a@1.qcow2"
	s, file := openBucket(t, dir, `[ $1 != copyto ] || exit 1`), filepath.Join(dir, image)
	must(t, os.Mkdir(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte("old"), 0o600))
	must(t, os.WriteFile(file+copyingSuffix, []byte("none\n"), 0o600))
	_, err := s.List(ctx)
	must(t, err)
	if _, err := s.Put(ctx, image, textContent("merged"), readAll); err == nil {
		t.Fatal("the merge has succeeded")
	}
	entries, err := s.List(ctx)
	must(t, err)
	must(t, s.Claim(ctx, path.Dir(image)))
	must(t, s.Delete(ctx, slices.DeleteFunc(entries, func(e Entry) bool { return !e.Partial() })))
	wantOnlyFile(t, file, "old")
}

func TestAbandonedTestFolderIsRemoved(t *testing.T) {
	for _, kind := range []string{"folder", "rclone"} {
		t.Run(kind, func(t *testing.T) {
			ctx, dir := t.Context(), t.TempDir()
			old := newExerciseFolder(time.Now().Add(-abandonedAfter - time.Minute))
			stays := map[string]bool{old: false, newExerciseFolder(time.Now()): true, exerciseFolder + "-1-mine": true}
			for folder := range stays {
				must(t, os.Mkdir(filepath.Join(dir, folder), 0o700))
				must(t, os.WriteFile(filepath.Join(dir, folder, "image.part"), []byte("data"), 0o600))
			}
			s, err := Open(ctx, Options{Location: dir, Timeout: time.Minute})
			must(t, err)
			defer s.Close()
			if kind == "rclone" {
				s = openBucket(t, dir, "")
			}
			if entries, err := s.List(ctx); err != nil || len(entries) > 0 {
				t.Fatalf("the listing is %v, %v", entries, err)
			}
			must(t, s.Claim(ctx, path.Dir(testFile)))
			for folder, want := range stays {
				if _, err := os.Stat(filepath.Join(dir, folder)); (err == nil) != want {
					t.Errorf("%s: %v", folder, err)
				}
			}
		})
	}
}
