package destination

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
)

const testFile = "V-0123456789abcdef/file"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// textContent is a Content of one chunk.
type textContent string

func (c textContent) Size() int64           { return int64(len(c)) }
func (c textContent) Next() ([]byte, error) { return []byte(c), nil }
func (textContent) Checkpoint() []byte      { return nil }
func (textContent) Resume([]byte) int64     { return 0 }

func readAll(r io.Reader) error { _, err := io.ReadAll(r); return err }

// openScripted opens dir through a shell script that stands in for the program.
func openScripted(t *testing.T, program, dir, script string) Store {
	t.Helper()
	bin := t.TempDir()
	must(t, os.WriteFile(filepath.Join(bin, program), []byte("#!/bin/sh\n"+script), 0o700))
	must(t, os.WriteFile(bin+"/env", []byte("RESTIC_HOST=other\n"), 0o600))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	o := Options{Location: program + ":" + dir, EnvFile: bin + "/env", Home: bin, Timeout: time.Hour}
	s, err := Open(t.Context(), o)
	must(t, err)
	t.Cleanup(s.Close)
	return s
}

// During an outage of S3, rclone takes a file for an empty folder, and exits with 0.
func TestRcloneMoveIsConfirmed(t *testing.T) {
	rclone, err := exec.LookPath("rclone")
	if err != nil {
		t.Skip("needs rclone: make suite NAME=backup runs it")
	}
	for move, works := range map[string]bool{
		`mv "$5" "$6"`: true, `true`: false, `rm "$5"`: false, `rm "$6"`: false,
		`mv "$5" "$6"; echo >>"$6"`: false,
	} {
		t.Run(move, func(t *testing.T) {
			dir := t.TempDir()
			must(t, os.Mkdir(filepath.Dir(dir+"/"+testFile), 0o700))
			must(t, os.WriteFile(dir+"/"+testFile, []byte("old"), 0o600))
			s := openScripted(t, "rclone", dir, `[ $1 = moveto ] || exec `+rclone+` "$@"; `+move)
			_, err := s.List(t.Context())
			must(t, err)
			if _, err := s.Put(t.Context(), testFile, textContent("new"), readAll); (err == nil) != works {
				t.Errorf("Put: %v", err)
			}
		})
	}
}

// An empty answer must not pass for a file that was cut off.
func TestRcloneShortRead(t *testing.T) {
	s := openScripted(t, "rclone", "/far", `[ $1 = cat ] || echo '[{"Path":"`+testFile+`","Size":3}]'`)
	_, err := s.List(t.Context())
	must(t, err)
	if readBack(t.Context(), s, testFile, "", readAll) == nil {
		t.Error("nothing was read, without an error")
	}
}

func TestResticListsOriginals(t *testing.T) {
	s := openScripted(t, "restic", "/far", `echo '[{"id":"1111111100","original":"2222222200",
		"paths":["/file"],"tags":["lunar","V-0123456789abcdef"]}]'`)
	all, err := s.List(t.Context())
	if err != nil || len(all) != 1 || all[0] != (Entry{testFile, "11111111", -1, "22222222"}) {
		t.Errorf("%+v, %v", all, err)
	}
}

// restic 0.18 lists only the snapshots of RESTIC_HOST.
func TestResticIgnoresHostVariable(t *testing.T) {
	_, err := openScripted(t, "restic", "/far", `[ -z "$RESTIC_HOST" ] && echo []`).List(t.Context())
	must(t, err)
}

func TestInconclusiveFailures(t *testing.T) {
	for script, want := range map[string]bool{
		`echo "open data/1f: permission denied" >&2; exit 1`: true,
		`echo "503 Service Unavailable" >&2; exit 1`:         true,
		`kill -9 $$`: true,
		`echo "ciphertext verification failed" >&2; exit 1`: false,
	} {
		err := readBack(t.Context(), openScripted(t, "restic", "/far", script), testFile, "1", readAll)
		if err == nil || Inconclusive(err) != want {
			t.Errorf("%s: %v", script, err)
		}
	}
	folder := &folderStore{}
	if !Inconclusive(stalledError("/far", time.Second)) || !Inconclusive(folder.explain(syscall.EACCES)) ||
		!Inconclusive(folder.explain(syscall.EMFILE)) || Inconclusive(folder.explain(syscall.EIO)) {
		t.Error("a stall or a folder's error is misjudged")
	}
}

func TestRcloneReplaceListsOneFolder(t *testing.T) {
	s := openScripted(t, "rclone", "/far", `case "$*" in
		lsjson*' -R '*) [ ! -e listed ] && touch listed && echo '[{"Path":"`+testFile+`","Size":3}]';;
		lsjson*/far/V-*) echo '[{"Path":"file","Size":3}]';;
		backend*) echo '{"Features":{"Move":true}}';;
		rcat*) cat >/dev/null;;
		cat*) printf new;;
		esac`)
	_, err := s.List(t.Context())
	must(t, err)
	_, err = s.Put(t.Context(), testFile, textContent("new"), readAll)
	must(t, err)
}

func TestFullRepositoryBehindALongStack(t *testing.T) {
	s := openScripted(t, "restic", t.TempDir(), "{ echo 'write lock: no space left on device'; seq 999; } >&2; exit 1")
	if _, err := s.List(t.Context()); api.CodeOf(err) != api.Full {
		t.Error(err)
	}
}
