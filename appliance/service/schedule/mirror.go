package schedule

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

// verificationPoll is how often an attempt asks whether a mirror's verification has ended.
const verificationPoll = 5 * time.Second

// Mirrors compares the copies of mirrored volumes.
type Mirrors interface {
	VerifyMirror(ctx context.Context, volume string) (api.Volume, error)
	Volume(ctx context.Context, name string) (api.VolumeDetail, error)
}

// verifyMirror compares the volume's copies, and waits for the result.
func (a *taskAttempt) verifyMirror(ctx context.Context) error {
	v, err := a.deps.Mirrors.VerifyMirror(ctx, a.volume)
	for err == nil {
		switch {
		case v.Mirror == nil || v.Mirror.Verification == nil:
			return api.Errorf(api.Failed, "the verification was canceled")
		case v.Mirror.Verification.Finished.IsZero():
			v, err = a.pollMirror(ctx)
		default:
			a.reportVerification(v.Mirror)
			return nil
		}
	}
	return err
}

func (a *taskAttempt) reportVerification(m *api.Mirror) {
	if different := m.Verification.Different; different > 0 {
		a.warnings = append(a.warnings, "the copies differ in "+api.RoundSize(different))
	} else {
		a.done = append(a.done, "the copies are equal")
	}
	if repaired := m.Verification.Repaired; repaired > 0 {
		a.warnings = append(a.warnings, api.RoundSize(repaired)+" with unreadable sectors were repaired")
	}
	if lost := m.DamageText(api.DamageUnreadable); lost != "" {
		a.warnings = append(a.warnings, "no copy can read a part of "+lost)
	}
}

func (a *taskAttempt) pollMirror(ctx context.Context) (api.Volume, error) {
	if err := clock.Sleep(ctx, verificationPoll); err != nil {
		return api.Volume{}, err
	}
	detail, err := a.deps.Mirrors.Volume(ctx, a.volume)
	return detail.Volume, err
}
