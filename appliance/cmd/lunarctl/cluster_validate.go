package main

import (
	"context"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/oldwording"
)

func (c clusterCommands) validate(ctx context.Context, _ []string) error {
	v, err := c.client.ValidateCluster(ctx)
	if err != nil {
		return err
	}
	if err := c.printValidation(&v); err != nil {
		return err
	}
	if n := v.Count(api.Failure); n > 0 {
		return api.Errorf(api.Failed, "%d of %d checks failed", n, len(v.Checks))
	}
	return nil
}

func (c clusterCommands) printValidation(v *api.Validation) error {
	if c.json {
		return c.printJSON(v)
	}
	wide, passed := 0, v.Count(api.Pass)
	for i := range v.Checks {
		wide = max(wide, len(v.Checks[i].Name))
	}
	for i := range v.Checks {
		k := &v.Checks[i]
		text := k.Found
		if k.Advice != "" {
			text += ": " + k.Advice
		}
		outcome := string(k.Outcome)
		if k.NotApplicable || k.Outcome == api.Pass && oldwording.NotApplicable(k.Found) { // Until 0.10: for 0.8.
			outcome = "-"
			passed--
		}
		pad := strings.Repeat(" ", max(0, len(api.Warning)-len(outcome)))
		_, err := display.Fprintf(c.out, "%s%s %-*s  %s\n", c.screen().State(outcome), pad, wide, k.Name, text)
		if err != nil {
			return err
		}
	}
	_, err := display.Fprintf(c.out, "\n%d passed, %s, %s\n", passed, plural(v.Count(api.Warning), "warning"),
		plural(v.Count(api.Failure), "failure"))
	return err
}
