package tiers

import "slices"

// IsRequired reports whether every `make full` must pass the part, whatever has changed.
func (p *Part) IsRequired() bool { return p.Tier < Selected || p.Tier == Full }

// Budget limits a plan of `make full`.
type Budget struct {
	Seconds  int
	Estimate func(Step) int // the seconds that a step takes, without setupCosts
}

func (b Budget) allows(p Plan) bool {
	seconds := p.SetupSeconds()
	for _, s := range p {
		seconds += b.Estimate(s)
	}
	return seconds <= b.Seconds
}

// with returns the plan with the tests of a step added. A part keeps its place and its settings.
func (p Plan) with(s Step) Plan {
	i := slices.IndexFunc(p, func(other Step) bool { return other.Name == s.Name })
	if i < 0 {
		return slices.Concat(p, Plan{s})
	}
	merged := slices.Clone(p)
	merged[i].Run = slices.Concat(p[i].Run, keep(s.Run, func(t *Test) bool { return !slices.Contains(p[i].Run, t) }))
	return merged
}

// PlanFull returns what `make full` runs: the steps in first, the required parts, and then the parts closest to the
// change that the budget allows. deferred has the parts that the change concerns, but that the plan lacks in whole or
// in part.
func (tree *Tree) PlanFull(c *Change, first Plan, budget Budget) (plan, deferred Plan) {
	for _, s := range slices.Concat(first, tree.Steps.Where(Step.IsRequired)) {
		plan = plan.with(s)
	}
	for _, s := range tree.rankForFull(c, budget.Estimate) {
		if with := plan.with(s.Step); s.rank != rankTimed && budget.allows(with) {
			plan = with
		} else if s.rank != rankUnrelated {
			deferred = deferred.with(s.Step)
		}
	}
	return plan, deferred
}

// rankForFull returns the steps that compete for the budget of `make full`, the closest first.
func (tree *Tree) rankForFull(c *Change, estimate func(Step) int) (candidates []rankedStep) {
	for _, s := range tree.Steps.Where(func(s Step) bool { return !s.IsRequired() }) {
		if s.Tier == Long {
			candidates = append(candidates, rankLong(s.Reduce(), c)...)
			continue
		}
		ranked := tree.rank(s, c)
		if ranked.lines == 0 {
			ranked.rank = rankUnrelated
		}
		candidates = append(candidates, ranked)
	}
	for i, s := range candidates {
		candidates[i].seconds = estimate(s.Step)
		// A small change of a helper marks many slow tests as changed, which must not crowd out the change's subject.
		if s.rank == rankChangedTest && s.Tier == Long && candidates[i].seconds > selectionSeconds {
			candidates[i].rank = rankAbout
		}
	}
	slices.SortStableFunc(candidates, compareCloseness)
	return candidates
}

// rankLong ranks the changed tests of a Long part apart from its other tests, so that they can run without the rest.
// A Long part does not depend on imports: its About names the code that it examines.
func rankLong(s Step, c *Change) (candidates []rankedStep) {
	if changed := s.Only(func(t *Test) bool { return c.Tests[t] }); len(changed.Run) > 0 {
		lines := c.linesAbout(s.Part) + c.linesOfPackages(changed.Folders()...)
		candidates = append(candidates, rankedStep{Step: changed, rank: rankChangedTest, lines: lines})
	}
	rest := rankedStep{Step: s, rank: rankAbout, lines: c.linesAbout(s.Part)}
	if rest.lines == 0 && s.PerPackage {
		rest.Step = s.Only(func(t *Test) bool { return c.linesOfPackages(t.Folder) > 0 })
		rest.lines = c.linesOfPackages(rest.Folders()...)
	}
	if s.Timed {
		rest.rank = rankTimed
	}
	if rest.lines > 0 {
		candidates = append(candidates, rest)
	}
	return candidates
}

// Selects reports whether a correction selects a step, so that a pass from before the correction no longer counts.
func (tree *Tree) Selects(correction *Change, s Step) bool {
	switch {
	case len(correction.Lines) == 0:
		return false
	case s.Tier < Selected || correction.BaseMissing || correction.Lines["go.mod"] > 0:
		return true
	case s.Tier == Long:
		return correction.linesAbout(s.Part)+correction.linesOfPackages(s.Folders()...) > 0
	}
	return tree.rank(s, correction).lines > 0
}
