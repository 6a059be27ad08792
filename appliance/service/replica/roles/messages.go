package roles

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/sitetext"
	"lunar/appliance/internal/terminal"
)

// Bounds of what the other site may say. With them a Stored has at most 34 bytes.
const (
	maxNumber  = 99_999
	maxSeq     = 999_999_999
	maxProblem = 1000 // bytes
	maxAge     = 100 * 366 * 24 * time.Hour
)

// Greeting is what a site says about itself.
type Greeting struct {
	Role    string   `json:"role"`
	Head    Mark     `json:"head"`
	Past    []Mark   `json:"past,omitempty"`
	Points  []string `json:"points,omitempty"` // the names of the whole ones
	Final   bool     `json:"final,omitempty"`  // it has the final point of Head's term
	Problem string   `json:"problem,omitempty"`

	Refused    bool `json:"refused,omitempty"`    // Problem will not pass by itself
	Prepare    bool `json:"prepare,omitempty"`    // a standby asks for a point ahead of a planned failover
	CatchingUp bool `json:"catchingUp,omitempty"` // that point has yet to arrive
}

// Offer asks a standby to receive a point of the sender's term.
type Offer struct {
	From     Greeting        `json:"from"`
	Point    Mark            `json:"point"`
	Final    bool            `json:"final,omitempty"`
	Manifest json.RawMessage `json:"manifest"` // checked by Volume.Receive
}

// Welcome accepts an Offer.
type Welcome struct {
	Session string          `json:"session"`        // safe in a URL and as a file's name
	Base    string          `json:"base,omitempty"` // a point's name
	Plan    json.RawMessage `json:"plan,omitempty"` // checked by Peer.Transfer
}

// Commit asks the standby to make the point from what a session has received.
type Commit struct {
	Session string `json:"session"`
	// Age is that of the point when the Welcome arrived. Counted back from when the Offer arrived, it never
	// makes the point seem younger, however long the messages took.
	Age     time.Duration `json:"ageNs"`
	Traffic Traffic       `json:"traffic"`
}

var (
	randomPattern  = regexp.MustCompile(`^[0-9a-f]{8}$`)
	sessionPattern = regexp.MustCompile(`^[0-9][0-9a-f._]{0,33}$`)
)

func malformed(what string) error {
	return api.Errorf(api.Invalid, "a message between the sites has %s", what)
}

// validMark also allows a mark without a tag, which stands just before the point of its Seq.
func validMark(m Mark) bool {
	return 0 < m.Number && m.Number <= maxNumber && randomPattern.MatchString(m.Term) &&
		0 <= m.Seq && m.Seq <= maxSeq && (m.Tag == "" || randomPattern.MatchString(m.Tag))
}

// Check refuses a Greeting that no site would send. The names of points are only compared, never kept.
func (g Greeting) Check() error {
	switch {
	case !slices.Contains([]string{primary, standby, stale, releasing, promoting}, g.Role):
		return malformed("an unknown role")
	case !validMark(g.Head) && (g.Head != Mark{} || g.Role != standby):
		return malformed("an invalid term")
	case len(g.Past) > maxPast || len(g.Points) > maxKnown:
		return malformed("too many terms or points")
	}
	for _, m := range g.Past {
		if !validMark(m) || m.Number >= g.Head.Number {
			return malformed("an invalid history")
		}
	}
	return nil
}

// Check refuses an Offer that no site would send.
func (o Offer) Check() error {
	if !validMark(o.Point) || o.Point.Seq == 0 || o.Point.Tag == "" || !sameTerm(o.Point, o.From.Head) {
		return malformed("an invalid point")
	}
	return o.From.Check()
}

// Check refuses a Welcome that no site would send.
func (w Welcome) Check() error {
	if !sessionPattern.MatchString(w.Session) {
		return malformed("an invalid session")
	}
	return nil
}

// Check refuses a Commit that no site would send.
func (c Commit) Check() error {
	if c.Age < 0 || c.Age > maxAge || min(c.Traffic.Changed, c.Traffic.Sent, c.Traffic.Wire) < 0 {
		return malformed("an invalid age or size")
	}
	return Welcome{Session: c.Session}.Check()
}

func (r *Record) greeting() Greeting {
	g := Greeting{Role: r.Role, Head: r.Head, Past: r.Past, Final: r.final() != nil}
	g.Problem = sitetext.WithoutAddresses(r.Problem)
	g.Refused = !mayPass(&api.Error{Code: api.Code(r.ProblemCode)})
	g.CatchingUp = r.catchingUp()
	for i := range r.Points {
		if p := &r.Points[i]; !p.Broken {
			g.Points = append(g.Points, p.Name())
		}
	}
	return g
}

// oneLine makes a text fit for the record and for a terminal.
func oneLine(text string) string {
	text = terminal.Escape(strings.ReplaceAll(text[:min(len(text), maxProblem)], "\n", "; "))
	return strings.ToValidUTF8(text[:min(len(text), maxProblem)], "")
}
