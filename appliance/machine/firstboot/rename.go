package firstboot

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/internal/program"
	"lunar/appliance/machine/agent"
)

// Rename sets the host name and restarts lunard.
const Rename agent.Operation[NameChange, struct{}] = "machine.rename"

// NameChange has the name under which lunard runs, and its new name.
type NameChange struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// Renamer implements Rename.
type Renamer struct {
	Machine *Machine // nil on a package installation
	Restart func(context.Context) error

	mu sync.Mutex // serializes the changes
}

// ServeRename registers Rename for this machine.
func ServeRename(_ context.Context, mux *http.ServeMux, appliance bool) {
	r := &Renamer{Restart: restartDaemon}
	if appliance {
		r.Machine = Local()
	}
	Rename.Serve(mux, r.Rename)
}

// Rename handles the operation. It may be repeated if the restart has failed.
func (r *Renamer) Rename(ctx context.Context, change NameChange) (none struct{}, _ error) {
	if r.Machine == nil {
		return none, api.Errorf(api.Refused, "Lunar does not rename the host of a package installation").
			WithHint("change the host name or node.name, and restart lunard")
	}
	if err := checkName(change.To); err != nil {
		return none, api.Errorf(api.Invalid, "%v", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	report, err := LastReport(r.Machine.Run)
	if err != nil {
		return none, err
	}
	if report.Name != change.From && report.Name != change.To {
		return none, api.Errorf(api.Refused, "node %s does not take its name from the host name %s",
			change.From, report.Name).
			WithHint("change node.name in the configuration, and restart lunard")
	}
	if report, err = r.Machine.Set(NodeName, change.To); err != nil {
		return none, err
	}
	if stored, _ := r.Machine.load(); stored.Settings[NodeName] != change.To {
		return none, api.Errorf(api.Failed, "the name was not stored: %s", strings.Join(report.Notes, "; "))
	}
	return none, r.Restart(context.WithoutCancel(ctx))
}

func restartDaemon(ctx context.Context) error {
	runner := program.Runner{Timeout: agent.Timeout}
	if err := runner.Run(ctx, "systemctl", "--no-block", "restart", "lunard.service"); err != nil {
		return fmt.Errorf("the name is set, but lunard was not restarted: %w", err)
	}
	return nil
}
