package tiers

import (
	"cmp"
	"path"
	"slices"
	"strings"
)

// Plan lists steps in the order in which they run.
type Plan []Step

// Where returns the wanted steps.
func (p Plan) Where(wanted func(Step) bool) Plan { return keep(p, wanted) }

// Only returns the steps that have wanted tests, with those tests.
func (p Plan) Only(wanted func(*Test) bool) (narrowed Plan) {
	for _, s := range p {
		if s = s.Only(wanted); len(s.Run) > 0 {
			narrowed = append(narrowed, s)
		}
	}
	return narrowed
}

// BeginningWith returns the plan with the named parts moved to the front, in the order of the names.
func (p Plan) BeginningWith(names []string) Plan {
	order := slices.Concat(names, p.Names())
	return slices.SortedFunc(slices.Values(p), func(a, b Step) int {
		return slices.Index(order, a.Name) - slices.Index(order, b.Name)
	})
}

// Names returns the names of the plan's parts.
func (p Plan) Names() (names []string) {
	for _, s := range p {
		names = append(names, s.Name)
	}
	return names
}

// Seconds returns the plan's duration by the table.
func (p Plan) Seconds() (seconds int) {
	for _, s := range p {
		seconds += s.Seconds
	}
	return seconds
}

// SetupSeconds returns what the plan's downloads and builds add on a machine with empty caches.
func (p Plan) SetupSeconds() (seconds int) {
	counted := map[string]bool{}
	for _, s := range p {
		for name := range strings.FieldsSeq(s.Debian + " " + s.Needs + " " + string(s.Build)) {
			if !counted[name] {
				counted[name] = true
				seconds += setupCosts[name]
			}
		}
	}
	return seconds
}

// Suite returns the parts of a suite.
func (tree *Tree) Suite(name string) Plan {
	return tree.Steps.Where(func(s Step) bool { return s.Suite == name })
}

// Named returns the part with this name, and the parts whose names begin with the name and a hyphen.
func (tree *Tree) Named(name string) Plan {
	return tree.Steps.Where(func(s Step) bool { return s.Name == name || strings.HasPrefix(s.Name, name+"-") })
}

// How closely a change concerns a part, the closest first.
const (
	rankChangedTest = iota
	rankAbout
	rankImport
	rankUnrelated
	rankTimed // concerned, but left to `make full ALL=1`
)

// rankedStep is a part that competes for a budget.
type rankedStep struct {
	Step
	rank, lines, seconds int
}

// compareCloseness orders by rank, and within a rank by changed lines per second.
func compareCloseness(a, b rankedStep) int {
	return cmp.Or(a.rank-b.rank, b.lines*a.seconds-a.lines*b.seconds)
}

func (tree *Tree) rank(s Step, c *Change) rankedStep {
	lines := c.linesAbout(s.Part) + c.linesOfPackages(s.Folders()...)
	switch {
	case s.Build != Race && slices.ContainsFunc(s.Run, func(t *Test) bool { return c.Tests[t] }):
		return rankedStep{s, rankChangedTest, lines, s.Seconds}
	case lines > 0:
		return rankedStep{s, rankAbout, lines, s.Seconds}
	}
	dependencies := tree.dependencies(s)
	return rankedStep{s, rankImport, c.linesIn(func(file string) bool {
		return file == "go.mod" || dependencies[path.Dir(file)] && !strings.HasSuffix(file, "_test.go")
	}), s.Seconds}
}

// PlanCI returns what CI runs for a change, and the parts that the change concerns but the budget leaves out. It fills
// the budget by rank, and within a rank by changed lines per second.
func (tree *Tree) PlanCI(c *Change) (plan, deferred Plan) {
	var candidates []rankedStep
	for _, s := range tree.Steps {
		switch {
		case s.Tier == Static && s.About != "" && c.linesAbout(s.Part) == 0:
		case s.Tier < Selected:
			plan = append(plan, s)
		case s.Tier == Selected:
			candidates = append(candidates, tree.rank(s, c))
		}
	}
	candidates = keep(candidates, func(s rankedStep) bool { return s.lines > 0 })
	slices.SortStableFunc(candidates, compareCloseness)
	var chosen Plan
	for _, s := range candidates {
		with := slices.Concat(chosen, Plan{s.Step})
		if with.Seconds() <= selectionSeconds && with.Seconds()+with.SetupSeconds() <= coldSelectionSeconds {
			chosen = with
		} else {
			deferred = append(deferred, s.Step)
		}
	}
	return append(plan, chosen...), deferred
}

// PlanStress returns the new and changed tests, each in the part that owns the test.
func (tree *Tree) PlanStress(c *Change) Plan {
	owners := tree.Steps.Where(func(s Step) bool { return s.ownsTests() || s.Build == Peer || s.Subtests != "" })
	return owners.Only(func(t *Test) bool { return c.Tests[t] })
}
