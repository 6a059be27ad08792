package config

import (
	"fmt"
	"strings"
	"testing"

	"lunar/internal/limittest"
)

func asError(problem, remedy string) error {
	if problem == "" {
		return nil
	}
	return fmt.Errorf("%s; %s", problem, remedy)
}

func TestLimitsOfNodeNameAndFenceOptions(t *testing.T) {
	limittest.Max(t, maxNodeName, "1 to 63", func(n int) error {
		c := Default()
		c.Node.Name = strings.Repeat("n", n)
		if err := c.Validate(); err != nil {
			return err
		}
		return nil
	})
	limittest.Max(t, maxFenceOptions, "at most 64", func(n int) error {
		d := FenceDevice{Options: map[string]any{}}
		for _, name := range limittest.Names("option", n, 10) {
			d.Options[name] = "x"
		}
		return asError(d.check())
	})
}
