package main

import (
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/cmd/lunarctl/help"
)

// TestEveryFlagHasTheCommonGrammar also fails for a new type of flag, until normalizeFlags and this table know it.
func TestEveryFlagHasTheCommonGrammar(t *testing.T) {
	spellings := map[string]map[string]string{
		"number": {"010": "10", "08": "8", "0x10": "16"},
		"duration": {
			"1d": "24h0m0s", "1h 30min": "1h30m0s", display.SpanCell(int64(time.Hour)): "1h0m0s",
			display.DurationCell(1234 * time.Nanosecond): "1.23µs",
		},
		"share": {"010%": "10%"},
		"rate":  {"100Mbit": "11.9MiB/s", "11.9MiB/s": "11.9MiB/s"},
		"when":  {"every 1d": "daily", "every 900s": "every 15m", "every 2h": "every 2h", "02:30": "02:30"},
		"bool":  {}, "string": {}, "stringArray": {}, "stringSlice": {},
		"": {}, // onceFlag, whose commands call the parsers
	}
	root, _ := commands(t)
	help.Walk(root, func(cmd *cobra.Command) {
		if strings.Contains(cmd.LocalFlags().FlagUsages(), "(default 0") {
			t.Errorf("%s shows a default of zero", cmd.CommandPath())
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			kind := f.Value.Type()
			switch _, isRate := f.Value.(bandwidthValue); {
			case isRate:
				kind = "rate"
			case integerType.MatchString(kind):
				kind = "number"
			case f.Name == "when":
				kind = "when"
			case spellings[kind] == nil:
				t.Errorf("%s --%s has the unknown type %s", cmd.CommandPath(), f.Name, kind)
			}
			for text, want := range spellings[kind] {
				if err := f.Value.Set(text); err != nil || f.Value.String() != want {
					t.Errorf("%s --%s %q: %s, %v", cmd.CommandPath(), f.Name, text, f.Value, err)
				}
			}
		})
	})
}
