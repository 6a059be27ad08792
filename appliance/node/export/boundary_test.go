package export

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"lunar/iscsi/scsi"
)

func TestLimitOfAResetsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newStoreRig(t) // its other nodes never answer
		began, answer := time.Now(), make(chan error, 1)
		r.SaveReset("a", func(scsi.Saved) ([]byte, error) { return nil, nil }, func(err error) { answer <- err })
		if err := <-answer; !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != resetLimit {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}
