package replica

import (
	"cmp"
	"context"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/replica/roles"
)

// Intervals of scheduled verifications.
const (
	minVerifyEvery     = time.Hour
	defaultVerifyEvery = 30 * 24 * time.Hour
)

// verifyInterval returns 0 if the replica is verified only on request.
func verifyInterval(r *records.Replica) time.Duration {
	return max(0, cmp.Or(r.VerifyEvery, defaultVerifyEvery))
}

func setVerifyInterval(r *records.Replica, every time.Duration) error {
	if every != 0 && every < minVerifyEvery {
		return api.Errorf(api.Invalid, "verifications must be at least an hour apart").WithHint("0 turns them off")
	}
	r.VerifyEvery = cmp.Or(every, -1)
	return nil
}

// VerifyReplica serves POST /v1/replicas/{name}/verify.
func (svc *Service) VerifyReplica(ctx context.Context, name string) (out api.ReplicaVerification, err error) {
	err = svc.command(ctx, name, func(ctx context.Context, _ *records.Replica, e *roles.Engine) error {
		result, err := e.Verify(ctx)
		if err == nil {
			out = *roles.DescribeVerification(result)
		}
		return err
	})
	return out, err
}

// problemsOfVerifications reports the findings of the running verification, or else of the last verification.
func problemsOfVerifications(r *records.Replica) []api.Problem {
	for _, findings := range [][]string{r.Verifying.Findings, r.Verified.Findings} {
		if len(findings) > 0 {
			subject := problemkind.Subject{Name: r.Name}
			return []api.Problem{problemkind.ReplicaCorrupt.Newf(subject, "%s", strings.Join(findings, "; "))}
		}
	}
	return nil
}
