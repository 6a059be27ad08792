package slot

import (
	"context"
	"errors"
	"io"

	"lunar/appliance/api"
)

// Inspect makes the checks of Update that need only the beginning of a bundle: signature, architecture, size and
// version. It writes nothing.
func (s *System) Inspect(ctx context.Context, from Source, o UpdateOptions) (Manifest, error) {
	return s.withJob(o, func(u *updateJob) (m Manifest, err error) {
		err = u.withBundle(ctx, from, func(b *bundleReader) error {
			m = b.Manifest
			return nil
		})
		return m, err
	})
}

// Verify is Inspect, and also compares the whole image with its checksum.
func (s *System) Verify(ctx context.Context, from Source, o UpdateOptions) (Manifest, error) {
	return s.withJob(o, func(u *updateJob) (Manifest, error) { return u.verifyBundle(ctx, from) })
}

func (u *updateJob) verifyBundle(ctx context.Context, from Source) (m Manifest, err error) {
	err = u.withBundle(ctx, from, func(b *bundleReader) error {
		m = b.Manifest
		_, err := io.Copy(io.Discard, contextReader(ctx, b.image))
		return err
	})
	return m, err
}

// Withdraw keeps the next boot from trying the given version. The slot then counts as empty, since an image that has
// never run is no target for a rollback.
func (s *System) Withdraw(version string) error {
	unlock, err := s.lock()
	if err != nil {
		return err
	}
	defer func() { _ = unlock.Close() }()
	booted, e, err := s.confirmedBoot()
	other := otherThan(booted)
	if err != nil || e.get(varTry) != other || e.version(other) != version {
		return err
	}
	e.setTrial("", 0)
	e.setVersion(other, "")
	return s.store(e)
}

// APIError converts an error of this package to an api.Error with a hint.
func APIError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrNoAppliance):
		return api.Errorf(api.Unavailable, "%v", err).WithHint("update a package installation with apt")
	case errors.Is(err, ErrBundle):
		return api.Errorf(api.Invalid, "%v", err).WithHint("the running slot is unchanged")
	case errors.Is(err, ErrNoKey):
		return api.Errorf(api.Refused, "%v", err).
			WithHint("install the publisher's public key there, or run lunarctl as root with --allow-unsigned")
	case errors.Is(err, ErrOlder):
		return api.Errorf(api.Refused, "%v", err).
			WithForceHint(
				"`lunarctl system rollback` returns to the previous version; --force installs this update anyway")
	case errors.Is(err, ErrState):
		return api.Errorf(api.Unavailable, "%v", err).
			WithHint("fix it on the machine's console first: its screen shows the cause; key m, then c, checks it")
	case errors.Is(err, ErrBusy), errors.Is(err, ErrTrial):
		return api.Errorf(api.Busy, "%v", err)
	}
	return err
}
