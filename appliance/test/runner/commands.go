package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/test/tiers"
)

// baseFile names the last commit that passed `make full`.
const baseFile = ".ci/base"

func (r *planRunner) command(ctx context.Context, verb string, names []string) error {
	switch {
	case r.run != "" && (verb == "test" || verb == "check"):
		return fmt.Errorf("`make %s` takes no RUN; use `make part NAME=quick RUN=…`", verb)
	case verb == "test":
		r.summaries = true
		return r.runPlan(ctx, r.tree.Steps.Where(func(s tiers.Step) bool { return s.Tier == tiers.Quick }))
	case verb == "check":
		return r.check(ctx)
	case verb == "full":
		r.limits = cmp.Or(r.limits, fullLimits)
		return r.full(ctx, names)
	case verb == "stress":
		r.limits = cmp.Or(r.limits, stressLimits)
		return r.stress(ctx)
	case verb == "suite" && len(names) == 0:
		for _, name := range slices.Sorted(maps.Keys(tiers.SuiteSummaries)) {
			r.printWrapped("  NAME="+name, strings.Fields(tiers.SuiteSummaries[name]))
		}
		return nil
	case verb == "suite":
		r.verbose = true
		return r.runNamed(ctx, verb, names, r.tree.Suite)
	case verb == "part" && len(names) == 0:
		r.printPlan(r.tree.Steps)
		return nil
	case verb == "part":
		r.summaries = true
		return r.runNamed(ctx, verb, names, r.tree.Named)
	}
	return fmt.Errorf("there is no command %q", verb)
}

func (r *planRunner) check(ctx context.Context) error {
	change, err := r.change(ctx)
	if err != nil {
		return err
	}
	plan, deferred := r.tree.PlanCI(change)
	r.printWrapped("left to make full:", deferred.Names())
	return r.runPlan(ctx, plan)
}

func findSteps(kind string, names []string, find func(string) tiers.Plan) (plan tiers.Plan, err error) {
	for _, name := range names {
		steps := find(name)
		if len(steps) == 0 {
			return nil, fmt.Errorf("there is no %s %q; `make %[1]s` lists the names", kind, name)
		}
		plan = append(plan, steps...)
	}
	return plan, nil
}

func (r *planRunner) runNamed(ctx context.Context, kind string, names []string, find func(string) tiers.Plan) error {
	plan, err := findSteps(kind, names, find)
	if err != nil {
		return err
	}
	if plan, err = narrowPlan(plan, r.run); err != nil {
		return err
	}
	return r.runPlan(ctx, plan)
}

// narrowPlan keeps the tests that match a pattern of go test -run. A plan without Go tests reads RUN itself.
func narrowPlan(plan tiers.Plan, pattern string) (tiers.Plan, error) {
	if pattern == "" || !slices.ContainsFunc(plan, func(s tiers.Step) bool { return len(s.Run) > 0 }) {
		return plan, nil
	}
	top, subtests, _ := strings.Cut(pattern, "/")
	names, err := regexp.Compile(top)
	if err != nil {
		return nil, fmt.Errorf("RUN: %w", err)
	}
	// The pattern's subtests replace the table's division of a test, so that test runs in its first part only.
	seen := map[*tiers.Test]bool{}
	plan = plan.Only(func(t *tiers.Test) bool {
		wanted := names.MatchString(t.Name) && !seen[t]
		seen[t] = subtests != ""
		return wanted
	})
	if len(plan) == 0 {
		return nil, fmt.Errorf("no test matches RUN=%s", pattern)
	}
	return plan, nil
}

func (r *planRunner) change(ctx context.Context) (*tiers.Change, error) {
	base := r.base
	if base == "" {
		text, err := os.ReadFile(baseFile)
		if err != nil {
			return nil, err
		}
		base = strings.TrimSpace(string(text))
	}
	change, err := r.tree.ChangeSince(ctx, base)
	switch {
	case err != nil:
		return nil, err
	case change.BaseMissing && r.base != "":
		return nil, fmt.Errorf("BASE: this clone has no commit %q", base)
	case change.BaseMissing:
		r.printf("this clone has no commit %q, so all files count as changed\n", base)
	default:
		r.printf("changed since %.12s: %d files, %d tests\n", base, len(change.Lines), len(change.Tests))
	}
	return change, nil
}

func (r *planRunner) printPlan(plan tiers.Plan) {
	for tier := tiers.Static; tier <= tiers.Long; tier++ {
		r.printWrapped("tier "+tier.String()+":", plan.Where(func(s tiers.Step) bool { return s.Tier == tier }).Names())
	}
}

// printWrapped prints words beside a label, within 80 columns. It prints nothing without words.
func (r *planRunner) printWrapped(label string, words []string) {
	if len(words) == 0 {
		return
	}
	line := fmt.Sprintf("%-20s", label)
	for _, word := range words {
		if len(line)+1+len(word) > 80 {
			r.printf("%s\n", line)
			line = fmt.Sprintf("%20s", "")
		}
		line += " " + word
	}
	r.printf("%s\n", line)
}
