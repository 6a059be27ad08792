package schedule

import (
	"context"
	"os"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/encryption"
)

// emptyDestination passes every trial.
type emptyDestination struct{ Backups }

func (emptyDestination) TryDestination(context.Context, string, string, string, bool) error {
	return nil
}

func TestTrialComparesPasswords(t *testing.T) {
	svc := &Service{deps: Deps{Backups: emptyDestination{}}}
	trial := destinationTrial{To: "/new", EnvFile: t.TempDir() + "/env", Encrypt: true, Salt: encryption.NewSalt()}
	results := []peers.Result[trialResult]{{Peer: records.Member{Name: "witness"}}}
	for _, password := range []string{"a long password", "a long password", "a long passwort"} {
		if err := os.WriteFile(trial.EnvFile, []byte("LUNAR_BACKUP_PASSWORD="+password), 0o600); err != nil {
			t.Fatal(err)
		}
		results = append(results, peers.Result[trialResult]{Value: svc.tryHere(t.Context(), trial)})
	}
	failOtherPasswords(results)
	for i, r := range results {
		if (r.Value.Failure != "") != (i == 3) {
			t.Errorf("node %d: %+v", i, r.Value)
		}
	}
}
