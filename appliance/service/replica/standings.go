package replica

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/site"
	"lunar/internal/clock"
)

// pathStandings is the route by which each node of a primary asks the other site whether that has taken over. One
// call covers all replicas, and needs no volume at either site.
const pathStandings = "/replica/standings"

// siteRoleAnswers is the body of a call to pathStandings, and its answer. The keys are the IDs of replicas.
type siteRoleAnswers map[string]siteRoleAnswer

type siteRoleAnswer struct {
	roles.Standing
	// Hosts are the initiators that are logged in at the replica's targets, if the site Contests. It may lack some.
	Hosts []string `json:"hosts,omitempty"`
}

// answerStandings puts this node's rules in force before it answers that this site is stale.
func (svc *Service) answerStandings(ctx context.Context, from site.Peer, theirs siteRoleAnswers) (siteRoleAnswers, error) {
	all, err := svc.deps.Store.List(ctx)
	if err != nil {
		return nil, err
	}
	ours, changed := siteRoleAnswers{}, false
	var contested []*records.Replica // whose images both sites have
	for i := range all {
		r := &all[i]
		if r.Site != from.Name || r.Deleting {
			continue
		}
		record := engineRecord(r)
		far, asked := theirs[r.ID]
		if asked && far.Check() == nil && record.NeedsHeeding(far.Standing) {
			if record, err = svc.engine(r, nil).Heed(ctx, far.Standing); err != nil {
				return nil, err
			}
			changed = true
		}
		ours[r.ID] = siteRoleAnswer{Standing: record.Standing()}
		if asked && record.Contests(far.Standing) {
			contested = append(contested, r)
		}
	}
	if changed {
		err = svc.RefreshAccess(ctx)
	}
	svc.nameHosts(ctx, contested, ours)
	return ours, err
}

// siteAsker asks one site about the replicas that this node serves.
type siteAsker struct {
	guard *hostGuard
	site  string
	link  *site.Link // nil: none
}

// standingQuestion is one replica's part of a question.
type standingQuestion struct {
	record *records.Replica
	asker  *roles.Record
	answer siteRoleAnswer // zero: none
}

func (a *siteAsker) run(ctx context.Context) {
	defer a.closeLink()
	for ctx.Err() == nil {
		hadLink := a.link != nil
		a.ask(ctx)
		if !hadLink || a.link != nil { // if the link has just broken, another node may answer at once
			_ = clock.Sleep(ctx, roles.AskEvery)
		}
	}
}

func (a *siteAsker) closeLink() {
	if a.link != nil {
		a.link.Close()
	}
	a.link = nil
}

// ask sends one question, and heeds the answers.
func (a *siteAsker) ask(ctx context.Context) {
	svc, asked := a.guard.svc, time.Now()
	questions := a.questions()
	limited, cancel := context.WithTimeout(ctx, roles.AskLimit)
	defer cancel()
	answers, err := a.call(limited, questions)
	if err != nil {
		a.closeLink()
		svc.deps.Log.Debug("a site does not tell its roles", "site", a.site, "error", err)
	} else {
		for _, q := range questions {
			q.answer = answers[q.record.ID]
		}
	}
	a.note(questions, asked)
	var heeding errgroup.Group
	for _, q := range questions {
		if q.answer.Check() == nil {
			heeding.Go(func() error {
				ctx, cancel := context.WithTimeout(ctx, roles.AskLimit)
				defer cancel()
				return svc.engine(q.record, nil).HeedAnswer(ctx, q.asker, q.answer.Standing)
			})
		}
	}
	if err := heeding.Wait(); err != nil && !errors.Is(err, context.Canceled) {
		svc.deps.Log.Debug("a site's role is not stored yet", "site", a.site, "error", err)
	}
}

func (a *siteAsker) questions() (questions []*standingQuestion) {
	g := a.guard
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, guarded := range g.replicas {
		if r := guarded.record; r.Site == a.site && guarded.asks() {
			questions = append(questions, &standingQuestion{record: r, asker: g.svc.placedRecord(r)})
		}
	}
	return questions
}

func (a *siteAsker) call(ctx context.Context, questions []*standingQuestion) (_ siteRoleAnswers, err error) {
	if a.link == nil {
		if a.link, err = a.guard.svc.deps.Sites.Connect(ctx, a.site, ""); err != nil {
			return nil, err
		}
	}
	ours := siteRoleAnswers{}
	for _, q := range questions {
		if q.asker.Displaced == "" { // what may be a copy only listens
			ours[q.record.ID] = siteRoleAnswer{Standing: q.asker.Standing()}
		}
	}
	return site.Call[siteRoleAnswers](ctx, a.link, pathStandings, ours)
}

// note tells the replicas' contacts of the answers.
func (a *siteAsker) note(questions []*standingQuestion, asked time.Time) {
	g := a.guard
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, q := range questions {
		switch guarded := g.replicas[q.record.ID]; {
		case guarded == nil:
		case q.answer.Check() == nil:
			guarded.contact.Answered(q.asker, q.answer.Standing, asked, time.Now())
			g.noteDeparted(guarded, q.answer.Hosts)
		default:
			guarded.contact.Unanswered(q.asker, time.Now())
		}
	}
	g.publish()
}
