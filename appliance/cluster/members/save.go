package members

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/internal/durable"
)

// A saved file consists of:
//   - saveMagic
//   - the length of the header (4 bytes, big endian) and the header in JSON
//   - an etcd snapshot, which ends with etcd's own checksum
//   - the SHA-256 of everything before it (32 bytes)
const (
	saveMagic     = "LUNAR SAVE 1\n"
	maxSaveHeader = 1 << 20
	maxSaveBody   = 2 * quotaBytes
)

// saveHeader describes a saved file and holds the key to the secrets in it.
type saveHeader struct {
	Cluster  string        `json:"cluster"` // "": a node in no cluster
	Family   AddressFamily `json:"family,omitempty"`
	Node     string        `json:"node"`
	Time     time.Time     `json:"time"`
	Revision int64         `json:"revision"`
	Size     int64         `json:"size"`             // of the database
	Format   int           `json:"format,omitempty"` // of the database; releases up to 0.8 omit it
	Secret   []byte        `json:"secret"`           // the key of sealed secrets, the CA's key among them
}

// SaveInfo describes a saved file.
type SaveInfo struct {
	Cluster  string // "": of a node in no cluster
	Node     string // that wrote it
	Time     time.Time
	Revision int64
	Bytes    int64 // of the file
}

// Save atomically writes the whole database, secrets included, to a new file of mode 0600. It
// returns ErrExists if the file exists.
func (eng *Engine) Save(ctx context.Context, path string) (SaveInfo, error) {
	saved, err := eng.save(ctx, path)
	if err != nil {
		return saved, fmt.Errorf("cluster: save: %w", err)
	}
	return saved, nil
}

func (eng *Engine) save(ctx context.Context, path string) (SaveInfo, error) {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		if err == nil {
			err = fmt.Errorf("%s %w; choose another name, or remove it", path, store.ErrExists)
		}
		return SaveInfo{}, err
	}
	body, head, err := eng.spool(ctx, filepath.Dir(path))
	if err != nil {
		return SaveInfo{}, err
	}
	defer func() { _ = body.Close() }()
	temporary, err := os.CreateTemp(filepath.Dir(path), ".lunar-save-*") // mode 0600
	if err != nil {
		return SaveInfo{}, err
	}
	defer func() { _ = os.Remove(temporary.Name()) }()
	err = writeSave(temporary, head, body)
	if err = errors.Join(err, temporary.Sync(), temporary.Close()); err != nil {
		return SaveInfo{}, err
	}
	if err := os.Link(temporary.Name(), path); err != nil {
		return SaveInfo{}, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return SaveInfo{}, err
	}
	return head.saved(info.Size()), durable.SyncFolder(filepath.Dir(path))
}

func (h *saveHeader) saved(size int64) SaveInfo {
	return SaveInfo{Cluster: h.Cluster, Node: h.Node, Time: h.Time, Revision: h.Revision, Bytes: size}
}

// spool copies an etcd snapshot to an unlinked file, because the header needs its size in advance.
func (eng *Engine) spool(ctx context.Context, dir string) (*os.File, *saveHeader, error) {
	head := &saveHeader{
		Cluster: eng.keyring.InCluster(), Family: eng.keyring.Family(), Node: eng.node,
		Time: time.Now().UTC(), Secret: eng.keyring.vault.Load().key,
	}
	count, err := eng.kv.Etcd.Get(ctx, store.Root, countUnder()...)
	if err != nil {
		return nil, nil, store.Unavailable(err)
	}
	head.Revision = count.Header.Revision
	file, err := os.CreateTemp(dir, ".lunar-save-*")
	if err != nil {
		return nil, nil, err
	}
	err = os.Remove(file.Name())
	if err == nil {
		err = eng.snapshot(ctx, file, head)
	}
	if err != nil {
		return nil, nil, errors.Join(err, file.Close())
	}
	return file, head, nil
}

func (eng *Engine) snapshot(ctx context.Context, file *os.File, head *saveHeader) error {
	stream, err := eng.kv.Etcd.Snapshot(ctx)
	if err != nil {
		return store.Unavailable(err)
	}
	head.Size, err = io.Copy(file, stream)
	if err = errors.Join(err, stream.Close()); err != nil {
		return store.Unavailable(err)
	}
	// The number never falls, so it is at least that in the snapshot.
	if head.Format, err = eng.kv.StoredFormat(ctx); err != nil {
		return err
	}
	_, err = file.Seek(0, io.SeekStart)
	return err
}

func writeSave(w io.Writer, head *saveHeader, body io.Reader) error {
	text, err := json.Marshal(head)
	if err != nil {
		return err
	}
	sum := sha256.New()
	both := bufio.NewWriter(io.MultiWriter(w, sum))
	front := binary.BigEndian.AppendUint32([]byte(saveMagic), uint32(len(text)))
	if _, err := both.Write(append(front, text...)); err != nil {
		return err
	}
	if _, err := io.CopyN(both, body, head.Size); err != nil {
		return err
	}
	if err := both.Flush(); err != nil {
		return err
	}
	_, err = w.Write(sum.Sum(nil))
	return err
}

// CheckSave verifies a saved file. It returns ErrDamaged as readSave does.
func CheckSave(r io.Reader) error {
	_, err := readSave(r, io.Discard)
	return err
}

// readSave verifies a saved file and copies its database to body. It returns ErrDamaged for a file
// that is damaged or of another kind.
func readSave(r io.Reader, body io.Writer) (*saveHeader, error) {
	sum := sha256.New()
	in := io.TeeReader(r, sum)
	head, err := readSaveHeader(in)
	if err != nil {
		return nil, damagedUnlessIO(err)
	}
	if _, err := io.CopyN(body, in, head.Size); err != nil {
		return nil, damagedUnlessIO(fmt.Errorf("its database: %w", err))
	}
	return head, checkEnd(r, sum)
}

// damagedUnlessIO adds ErrDamaged to err, unless a system call has failed, as on a full disk.
func damagedUnlessIO(err error) error {
	if errors.As(err, new(syscall.Errno)) || strings.Contains(err.Error(), syscall.ENOSPC.Error()) {
		return err
	}
	return fmt.Errorf("%w: %w", store.ErrDamaged, err)
}

func checkEnd(r io.Reader, sum hash.Hash) error {
	end, err := io.ReadAll(io.LimitReader(r, sha256.Size+1))
	if err != nil {
		return err
	}
	if !bytes.Equal(end, sum.Sum(nil)) {
		return fmt.Errorf("%w: its checksum is wrong", store.ErrDamaged)
	}
	return nil
}

func readSaveHeader(r io.Reader) (*saveHeader, error) {
	front := make([]byte, len(saveMagic)+4)
	_, err := io.ReadFull(r, front)
	if errors.As(err, new(syscall.Errno)) {
		return nil, err
	}
	if err != nil || string(front[:len(saveMagic)]) != saveMagic {
		return nil, errors.New("it is not a file that `lunarctl cluster save` wrote, or it is encrypted and needs " +
			"--passphrase-file")
	}
	size := binary.BigEndian.Uint32(front[len(saveMagic):])
	if size > maxSaveHeader {
		return nil, fmt.Errorf("its header has %d bytes", size)
	}
	text := make([]byte, size)
	if _, err := io.ReadFull(r, text); err != nil {
		return nil, fmt.Errorf("its head: %w", err)
	}
	var head saveHeader
	if err := json.Unmarshal(text, &head); err != nil {
		return nil, fmt.Errorf("its head: %w", err)
	}
	if head.Size < 0 || head.Size > maxSaveBody || len(head.Secret) != vaultKeyBytes {
		return nil, errors.New("its header is invalid")
	}
	return &head, nil
}
