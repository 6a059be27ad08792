package destination

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// A failure says nothing about a file, unless the program reports wrong or missing bytes.
func TestOnlyLostDataIsConclusive(t *testing.T) {
	for message, inconclusive := range map[string]bool{
		"Failed to cat: InternalError: We encountered an internal error status code: 500": true,
		"dial tcp: lookup s3.example.com: no such host":                                   true,
		"x509: certificate has expired or is not yet valid":                               true,
		"Failed to cat: directory not found":                                              true,
		"unexpected EOF":                                                                  true,
		"a message of a later version":                                                    true,
		"":                                                                                true,
		"Load(<data/1f2e>) returned error: connection reset; ciphertext verification failed": true,
		"decrypting blob 1f2e failed: ciphertext verification failed":                        false,
		"Load(<data/1f2e>, 9, 0) returned error: The specified key does not exist.":          false,
		"open /repo/data/1f/1f2e: no such file or directory":                                 false,
		"id 1f2e not found in repository":                                                    false,
		"Failed to cat: failed to authenticate decrypted block - bad password?":              false,
		"ReadFull(<data/1f2e>): restic-file-too-short":                                       false,
		"unexpected HTTP response (416): partial out of bounds read":                         false,
		"Load(<data/1f2e>, 0, 0) returned error: storage: object doesn't exist":              false,
		"Load(<data/1f2e>, 0, 0) returned error: storage: bucket doesn't exist":              true,
		"Load(<data/1f2e>, 9, 0) returned error: conn.ObjectOpen: Object Not Found":          false,
	} {
		err := readBack(t.Context(), openScripted(t, "restic", "/far", `echo "`+message+`" >&2; exit 1`),
			testFile, "1", readAll)
		if err == nil || Inconclusive(err) != inconclusive {
			t.Errorf("%q: %v", message, err)
		}
	}
}

func TestRcloneTransferThatEndsEarlyIsInconclusive(t *testing.T) {
	for _, sent := range []string{"", "ab"} {
		s := openScripted(t, "rclone", "/far",
			`if [ $1 = cat ]; then printf '`+sent+`'; else echo '[{"Path":"`+testFile+`","Size":3}]'; fi`)
		_, err := s.List(t.Context())
		must(t, err)
		if err := readBack(t.Context(), s, testFile, "", readAll); !Inconclusive(err) {
			t.Errorf("%q of 3 bytes: %v", sent, err)
		}
	}
}

func TestFailureOfAServerIsInconclusive(t *testing.T) {
	if !Inconclusive((&folderStore{remote: true}).explain(syscall.EIO)) {
		t.Error("an I/O error of a share counts as damage")
	}
	const script = `echo 'ReadFull(<data/1f2e>): unexpected EOF' >&2; exit 1`
	for repository, want := range map[string]bool{"/far": false, "local:/far": false, "rest:http://far/": true} {
		err := readBack(t.Context(), openScripted(t, "restic", repository, script), testFile, "1", readAll)
		if Inconclusive(err) != want {
			t.Errorf("%s: %v", repository, err)
		}
	}
}

func TestProgramsIOErrorIsLossOnlyOnALocalDisk(t *testing.T) {
	dir := t.TempDir()
	check := func(at string, want bool) {
		t.Helper()
		for _, program := range []string{"restic", "rclone"} {
			s := openScripted(t, program, at, `echo 'read file: input/output error' >&2; exit 1`)
			if err := readBack(t.Context(), s, testFile, "1", readAll); err == nil || Inconclusive(err) != want {
				t.Errorf("%s:%s: %v", program, at, err)
			}
		}
	}
	usual := remoteFileSystems
	t.Cleanup(func() { remoteFileSystems = usual })
	remoteFileSystems = nil
	check(dir, false)
	check("far:"+dir, true)

	var stat unix.Statfs_t
	must(t, unix.Statfs(dir, &stat))
	remoteFileSystems = []uint32{uint32(stat.Type)}
	check(dir, true)
}
