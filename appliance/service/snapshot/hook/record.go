package hook

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/durable"
)

const recordSuffix = ".hook"

// hookRecord is the file of a running hook. The supervisor locks it, and removes it at the end.
type hookRecord struct {
	Spec  Spec      `json:"spec"`
	Job   Job       `json:"job"`
	Since time.Time `json:"since"`
	// Done means that the after step ran while the daemon was gone. AfterError is its error, if
	// any.
	Done       bool   `json:"done,omitempty"`
	AfterError string `json:"words,omitempty"`
}

// write creates the record's file durably. It must be called before any step runs.
func (r *hookRecord) write(dir string) (path string, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	var id [8]byte
	if _, err := rand.Read(id[:]); err != nil {
		return "", err
	}
	path = filepath.Join(dir, hex.EncodeToString(id[:])+recordSuffix)
	return path, r.replace(path)
}

// replace writes the record to path atomically.
func (r *hookRecord) replace(path string) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return durable.ReplaceFile(path, data, durable.Private)
}

func readRecord(path string) (*hookRecord, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	r := &hookRecord{}
	if err := json.Unmarshal(data, r); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

// lockPoll is the interval between attempts to lock a record.
const lockPoll = 20 * time.Millisecond

// lockRecord waits up to limit for a record's lock. Closing the file or exiting releases it.
func lockRecord(path string, limit time.Duration) (*os.File, error) {
	for until := time.Now().Add(limit); ; time.Sleep(lockPoll) {
		f, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR, 0o600)
		if err != nil {
			return nil, err
		}
		if err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			return f, nil
		}
		_ = f.Close()
		if time.Now().After(until) {
			return nil, fmt.Errorf("%s is locked by another process: %w", path, err)
		}
	}
}

// removeRecord deletes a record and its lock file.
func removeRecord(path string) error {
	err := os.Remove(path)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return errors.Join(err, durable.SyncFolder(filepath.Dir(path)), os.Remove(path+".lock"))
}
