package destination

import (
	"syscall"
	"testing"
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
		"read /far/file: input/output error":                                                 false,
	} {
		err := readBack(t.Context(), openScripted(t, "restic", "/far", "echo '"+message+"' >&2; exit 1"),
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
	for repository, want := range map[string]bool{"/far": false, "rest:http://far/": true} {
		err := readBack(t.Context(), openScripted(t, "restic", repository, script), testFile, "1", readAll)
		if Inconclusive(err) != want {
			t.Errorf("%s: %v", repository, err)
		}
	}
}
