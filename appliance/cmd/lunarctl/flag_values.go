package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/internal/values"
)

// normalizedValue translates what the user has typed into the form that the flag's own value reads.
type normalizedValue struct {
	pflag.Value
	normalize func(string) (string, error)
}

// Set implements pflag.Value.
func (v normalizedValue) Set(text string) error {
	normal, err := v.normalize(text)
	if err != nil {
		return err
	}
	return v.Value.Set(normal)
}

var integerType = regexp.MustCompile(`^u?int\d*$`)

// normalizeFlags gives a command's flags the grammar of package values, so commands can declare plain pflag flags.
func (c *cli) normalizeFlags(cmd *cobra.Command) {
	wrap := func(f *pflag.Flag) {
		switch kind := f.Value.Type(); {
		case integerType.MatchString(kind):
			f.Value = normalizedValue{f.Value, normalizeNumber}
		case kind == "duration":
			f.Value = normalizedValue{f.Value, normalizeDuration}
			if f.DefValue == "0s" {
				f.DefValue = "0" // the help omits this default
			}
		case f.Name == "when":
			f.Value = normalizedValue{f.Value, func(text string) (string, error) { return normalizeWhen(text), nil }}
		case f.Name == "point" && cmd.Flags().Lookup("from") != nil:
			f.Value = normalizedValue{f.Value, c.normalizePoint}
		}
	}
	cmd.Flags().VisitAll(wrap)
	cmd.PersistentFlags().VisitAll(wrap)
}

func normalizeNumber(text string) (string, error) {
	n, err := values.ParseNumber(text)
	return strconv.FormatInt(n, 10), err
}

func normalizeDuration(text string) (string, error) {
	d, err := values.ParseDuration(text)
	return d.String(), err
}

// nodeInterval matches the intervals that nodes of every release read in a schedule.
var nodeInterval = regexp.MustCompile(`^(?i)\d+ *(m|mins?|minutes?|h|hours?)$`)

// normalizeWhen rewrites "every DURATION" for the nodes, which store a schedule's text.
func normalizeWhen(text string) string {
	interval, ok := strings.CutPrefix(text, "every ")
	switch d, err := values.ParseDuration(interval); {
	case !ok || err != nil || d%time.Minute != 0 || nodeInterval.MatchString(interval):
		return text
	case d == values.Day:
		return "daily"
	case d == values.Week:
		return "weekly"
	default:
		return fmt.Sprintf("every %dm", d/time.Minute)
	}
}

// partialTime matches the start of a time, which the node reads although it is incomplete.
var partialTime = regexp.MustCompile(`^\d{4}-\d\d-\d\d[ T][\d:]+Z?$`)

// normalizePoint resolves the time zone of a restore point's time, which only this machine may know.
func (c *cli) normalizePoint(text string) (string, error) {
	period, err := values.ParseTime(text, time.Local)
	switch _, offset := period.Start.Zone(); {
	case err != nil && !partialTime.MatchString(text) && strings.ContainsAny(text, " :/."):
		return "", err
	case period.Zoned:
		return period.String(), nil
	case offset != 0 && !c.json:
		c.notice("--point %s is read as UTC; for local time, write '%s'", text, period.String())
	}
	return text, nil
}
