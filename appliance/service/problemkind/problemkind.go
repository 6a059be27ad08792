// Package problemkind has the table of all kinds of problems, and makes each api.Problem from a row.
//
// A new kind needs a row in table_*.go. Its name and its key are promises: receivers of alerts filter by them, and
// nodes of different releases must agree on the key. `make reference` copies the row and the comment above the row
// to docs/reference/problems.md, to which the comment's links are relative. The console follows the first link.
package problemkind

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// Kind is a row of the table. Its key, about and advice may have the placeholders of a Subject.
type Kind struct {
	name   string
	key    string
	health api.Health
	page   api.ConsolePage
	scope  scope
	about  string
	impact string
	advice string
}

// Subject says which object has a problem.
type Subject struct {
	Name   string // {name}: a node, volume, network, schedule, replica or channel
	Target string // {target}
	ID     string // {id}: a volume's ID, or a constant for what has no name
}

func (s Subject) expand(template string) string {
	return strings.NewReplacer("{name}", s.Name, "{target}", s.Target, "{id}", s.ID).Replace(template)
}

// Key returns the key of the subject's problem, which is the same on every node.
func (k *Kind) Key(s Subject) string { return s.expand(k.key) }

// KeyPrefix returns what the keys of all problems of this kind begin with.
func (k *Kind) KeyPrefix() string {
	prefix, _, _ := strings.Cut(k.key, "{")
	return prefix
}

// Newf returns the subject's problem with a formatted text.
func (k *Kind) Newf(s Subject, format string, args ...any) api.Problem {
	return api.Problem{
		Kind: k.name, Key: k.Key(s), Health: k.health, Page: k.page, Impact: k.impact,
		About: s.expand(k.about), Text: fmt.Sprintf(format, args...), Advice: s.expand(k.advice),
	}
}

// Complete adds the page and impact of a problem's kind. A kind of a newer release gets those of the row with its key,
// or else the cluster's page.
func Complete(p api.Problem) api.Problem {
	if k := kindOf(p); k != nil {
		p.Page = cmp.Or(p.Page, k.page)
		p.Impact = cmp.Or(p.Impact, k.impact)
	}
	p.Page = cmp.Or(p.Page, api.PageCluster)
	return p
}

// kindOf returns the row that p names, or else the first with its key, or nil.
func kindOf(p api.Problem) *Kind {
	i := slices.IndexFunc(table, func(k *Kind) bool { return k.name == p.Kind })
	if i < 0 {
		i = slices.IndexFunc(table, func(k *Kind) bool { _, ok := k.subjectOf(p.Key); return ok })
	}
	if i < 0 {
		return nil
	}
	return table[i]
}

// NameByKey returns the kind of a problem that was stored without one, or "". Among the rows that share a key it
// prefers the first with that health.
func NameByKey(key string, health api.Health) string {
	var found Kind
	for _, k := range table {
		if _, ok := k.subjectOf(key); ok && (found.name == "" || found.health != health && k.health == health) {
			found = *k
		}
	}
	return found.name
}

// NodeKeyPrefixes returns what the keys of the problems begin with that only this node can see.
func NodeKeyPrefixes(node string) (prefixes []string) {
	for _, k := range table {
		if k.scope == nodeScope {
			prefixes = append(prefixes, k.Key(Subject{Name: node})) // without an ID, the key is a prefix
		}
	}
	return prefixes
}

// subjectOf reverses Key. A key has at most one placeholder, or ends with "/{id}" after one.
func (k *Kind) subjectOf(key string) (_ Subject, ok bool) {
	if outer, inner := strings.CutSuffix(k.key, "/{id}"); inner && strings.Contains(outer, "{") {
		folder, id := path.Split(key)
		s, ok := (&Kind{key: outer + "/"}).subjectOf(folder)
		s.ID = id
		return s, ok
	}
	_, suffix, variable := strings.Cut(k.key, "}")
	if !variable {
		return Subject{}, key == k.key
	}
	rest, begins := strings.CutPrefix(key, k.KeyPrefix())
	value, ends := strings.CutSuffix(rest, suffix)
	return Subject{Name: value, ID: value}, begins && ends
}

// UnknownIf returns the key prefixes that a source cannot judge after err, which may be nil.
func (k *Kind) UnknownIf(err error) []string {
	if err == nil {
		return nil
	}
	return []string{k.KeyPrefix()}
}

// Known reports whether text is the name of a kind, or has the form of a kind's key.
func Known(text string) bool { return kindOf(api.Problem{Kind: text, Key: text}) != nil }
