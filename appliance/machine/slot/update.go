package slot

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// chunkSize is the size of one write.
const chunkSize = 1 << 20

// Source opens an update's bundle from its beginning. Twice is false if it can be read only once.
type Source struct {
	Open  func(context.Context) (io.ReadCloser, error)
	Twice bool
}

// File returns the Source of a bundle in a file.
func File(path string) Source {
	return Source{Open: func(context.Context) (io.ReadCloser, error) { return os.Open(path) }, Twice: true}
}

// UpdateOptions configures an update.
type UpdateOptions struct {
	Older    bool                   // allow a downgrade
	Progress func(done, size int64) // optional; called with the bytes written

	Check func(version string) error // optional; may refuse the bundle before anything is written

	SignedOnly bool // refuse every bundle if the machine has no trusted key
}

// Update writes a bundle to the slot that is not booted, and puts it on trial for the next boot. A
// file is verified completely before anything is written. For a stream only the manifest is, so a
// damaged image leaves the slot empty. Update returns ErrState without the state partition, which
// may hold the trusted key.
func (s *System) Update(ctx context.Context, from Source, o UpdateOptions) (Manifest, error) {
	return s.withJob(o, func(u *updateJob) (Manifest, error) { return u.run(ctx, from) })
}

// withJob calls use while it holds the update lock and the unused slot.
func (s *System) withJob(o UpdateOptions, use func(*updateJob) (Manifest, error)) (Manifest, error) {
	unlock, err := s.lock()
	if err != nil {
		return Manifest{}, err
	}
	defer func() { _ = unlock.Close() }()
	booted, e, err := s.confirmedBoot()
	if err != nil {
		return Manifest{}, err
	}
	key, err := s.trustedKey()
	if err != nil {
		return Manifest{}, err
	}
	if key == nil && o.SignedOnly {
		return Manifest{}, ErrNoKey
	}
	target, err := s.openPartition(otherThan(booted), os.O_RDWR)
	if err != nil {
		return Manifest{}, err
	}
	defer func() { _ = target.Close() }()
	room, err := target.Size()
	if err != nil {
		return Manifest{}, err
	}
	buf, err := unix.Mmap(-1, 0, chunkSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return Manifest{}, fmt.Errorf("allocate a buffer for the update: %w", err)
	}
	defer func() { _ = unix.Munmap(buf) }()
	u := updateJob{system: s, env: e, booted: booted, slot: otherThan(booted), target: target, capacity: room, buf: buf, key: key, options: o}
	return use(&u)
}

// trustedKey returns the key that verifies updates, or nil if there is none.
func (s *System) trustedKey() (ed25519.PublicKey, error) {
	if _, err := os.Stat(filepath.Join(s.Dir, StateDamaged)); !errors.Is(err, fs.ErrNotExist) {
		return nil, errors.Join(ErrState, err)
	}
	return publicKey(s.Key)
}

// updateJob is an update in progress.
type updateJob struct {
	system   *System
	env      *grubEnv
	booted   string
	slot     string
	target   partition
	capacity int64
	buf      []byte // chunkSize bytes, aligned for direct I/O
	key      ed25519.PublicKey
	options  UpdateOptions
}

func (u *updateJob) run(ctx context.Context, from Source) (Manifest, error) {
	if from.Twice {
		if _, err := u.verifyBundle(ctx, from); err != nil {
			return Manifest{}, err
		}
	}
	var m Manifest
	err := u.withBundle(ctx, from, func(b *bundleReader) error {
		m = b.Manifest
		return u.install(ctx, b)
	})
	return m, err
}

// withBundle opens the bundle and calls use if its size and version are acceptable.
func (u *updateJob) withBundle(ctx context.Context, from Source, use func(*bundleReader) error) error {
	r, err := from.Open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }()
	b, err := openBundle(r, u.key)
	if err != nil {
		return err
	}
	if b.Size > u.capacity {
		return fmt.Errorf("%w: its image has %d bytes, but slot %s holds only %d",
			ErrBundle, b.Size, u.slot, u.capacity)
	}
	if runs := u.env.version(u.booted); !u.options.Older && compareVersions(b.Version, runs) < 0 {
		return fmt.Errorf("%w: %s after %s", ErrOlder, b.Version, runs)
	}
	if check := u.options.Check; check != nil {
		if err := check(b.Version); err != nil {
			return err
		}
	}
	return use(b)
}

// install runs the three steps described in the package comment.
func (u *updateJob) install(ctx context.Context, b *bundleReader) error {
	u.env.set(varDefault, u.booted)
	u.env.setTrial("", 0)
	u.env.set(varFailed, "")
	u.env.setVersion(u.slot, "")
	if err := u.system.store(u.env); err != nil {
		return err
	}
	if err := u.write(ctx, b); err != nil {
		return fmt.Errorf("write slot %s: %w", u.slot, err)
	}
	if err := u.verify(ctx, b); err != nil {
		return fmt.Errorf("read slot %s back: %w", u.slot, err)
	}
	u.env.setVersion(u.slot, b.Version)
	u.env.setTrial(u.slot, Tries)
	return u.system.store(u.env)
}

func (u *updateJob) write(ctx context.Context, b *bundleReader) error {
	image := contextReader(ctx, b.image)
	for at, whole := int64(0), false; !whole; {
		n, err := io.ReadFull(image, u.buf)
		whole = (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)) && !errors.Is(err, ErrBundle)
		if err != nil && !whole {
			return err
		}
		if _, err := u.target.WriteAt(u.buf[:n], at); err != nil {
			return err
		}
		at += int64(n)
		if u.options.Progress != nil {
			u.options.Progress(at, b.Size)
		}
	}
	return u.target.Sync()
}

// verify reads back what was written.
func (u *updateJob) verify(ctx context.Context, b *bundleReader) error {
	sum := sha256.New()
	if _, err := io.CopyBuffer(sum, contextReader(ctx, io.NewSectionReader(u.target, 0, b.Size)), u.buf); err != nil {
		return err
	}
	want, err := hex.DecodeString(b.SHA256)
	if err != nil || !bytes.Equal(sum.Sum(nil), want) {
		return errors.New("the data read from the disk differs from what was written: replace the disk")
	}
	return nil
}

// contextReader returns a reader that fails once ctx has ended.
func contextReader(ctx context.Context, r io.Reader) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		return r.Read(p)
	})
}

type readerFunc func([]byte) (int, error)

// Read calls the function.
func (r readerFunc) Read(p []byte) (int, error) { return r(p) }
