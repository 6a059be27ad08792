package move

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Catalog *records.Catalog
	Events  *events.Recorder
	Volumes *volumes.Table

	NodeStates func(ctx context.Context, v *volumes.Volume) []api.VolumeNode
}

// Service moves images between volumes.
type Service struct {
	deps  Deps
	store *records.MoveStore
	// planning keeps two commands at this node from counting on the same space.
	planning *operation.ChangeLock
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d, store: d.Catalog.MoveStore(), planning: operation.NewChangeLock()}
}

// MoveImage serves POST /v1/moves.
func (svc *Service) MoveImage(ctx context.Context, r api.MoveImage) (api.MovePlan, error) {
	volume, from, err := api.SplitImage(r.Image)
	if err != nil {
		return api.MovePlan{}, err
	}
	toVolume, to, err := parseDestination(volume, from, r.To)
	if err != nil {
		return api.MovePlan{}, err
	}
	survey, end, err := svc.begin(ctx, r.MoveOptions)
	if err != nil {
		return api.MovePlan{}, err
	}
	defer end()
	survey.anyHandle = r.Kubernetes
	p, err := svc.planOne(ctx, survey, volume, from, toVolume, to)
	switch token := api.TokenOf(ctx); {
	case err != nil:
		return api.MovePlan{}, err
	case r.DryRun:
		return p.shownTo(token), nil
	case p.Blocked(r.Force):
		return api.MovePlan{}, refusal(new(p.shownTo(token)), r.Force)
	}
	if err := svc.queue(ctx, p, r.Bandwidth); err != nil {
		return api.MovePlan{}, err
	}
	text := fmt.Sprintf("image %s is queued to move to %s: %s", p.From, p.To, api.RoundSize(p.Bytes))
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.move", Volume: volume, Text: text + acceptedLosses(p.Notes)})
	return p.shownTo(api.TokenOf(ctx)), nil
}

// parseDestination returns the place that MoveImage.To names for the image volume/from.
func parseDestination(volume, from, text string) (toVolume, to string, _ error) {
	toVolume, to, _ = strings.Cut(text, "/")
	switch {
	case toVolume == "":
		return "", "", api.Errorf(api.Invalid, "%.200q is not a valid destination", text).
			WithHint("write it as VOLUME, VOLUME/FOLDER/ or VOLUME/PATH")
	case to == "":
		to = from
	case strings.HasSuffix(to, "/"):
		to += path.Base(from)
	}
	if toVolume != volume {
		return toVolume, to, nil
	}
	same := api.Errorf(api.Invalid, "image %s/%s is already on volume %s", volume, from, volume)
	if to == from {
		return "", "", same.WithHint("specify another volume")
	}
	return "", "", same.WithHint("to rename it on that volume: lunarctl image rename %s %s",
		terminal.ShellWord(volume+"/"+from), terminal.ShellWord(volume+"/"+to))
}

// begin checks what all moves need, and reads the cluster. The caller calls end.
func (svc *Service) begin(ctx context.Context, o api.MoveOptions) (_ *clusterSurvey, end func(), err error) {
	if err := api.CheckBandwidth(o.Bandwidth); err != nil {
		return nil, nil, err
	}
	if end, err = svc.planning.Acquire(ctx); err != nil {
		return nil, nil, err
	}
	survey, err := svc.surveyCluster(ctx)
	if err != nil {
		end()
		return nil, nil, operation.APIError(err)
	}
	return survey, end, nil
}

func (svc *Service) planOne(
	ctx context.Context, survey *clusterSurvey, volume, from, toVolume, to string,
) (*imagePlan, error) {
	var image protocol.Stat
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) (err error) {
		image, err = att.IO.Stat(ctx, from)
		return err
	})
	if err != nil {
		return nil, err
	}
	destination, err := svc.surveyDestination(ctx, survey, toVolume)
	if err != nil {
		return nil, err
	}
	source, err := svc.surveySource(ctx, survey, volume, from)
	if err != nil {
		return nil, err
	}
	return survey.plan(source, image, destination, to)
}

// queue stores the move that p plans.
func (svc *Service) queue(ctx context.Context, p *imagePlan, bandwidth int64) error {
	m, err := svc.store.Add(ctx, records.Move{
		From: p.fromPlace(), To: p.toPlace(), File: uint64(p.image.ID), Forward: p.forward,
		Rate: bandwidth, By: api.AuthorOf(ctx), Total: p.Bytes,
	})
	if err != nil {
		return operation.APIError(fmt.Errorf("image %s: %w", p.From, err))
	}
	p.Move = new(svc.describe(&m))
	return nil
}

// refusalCodes has the kinds of notes whose refusal is not api.Refused.
var refusalCodes = map[api.MoveNoteKind]api.Code{
	api.NoteBadName: api.Invalid, api.NoteSectorSize: api.Invalid, api.NoteUnreadable: api.Failed,
	api.NoteNameTaken: api.Exists, api.NoteSnapshotConflict: api.Exists,
	api.NoteOtherMove: api.Busy, api.NoteSnapshotMapped: api.Busy, api.NoteAttached: api.Busy,
	api.NoteLimit: api.Full, api.NoteNoSpace: api.Full, api.NoteUnavailable: api.Unavailable,
}

// refusal returns the error for a plan that is blocked. It tells of the gravest note, and counts the others.
func refusal(p *api.MovePlan, force bool) error {
	blocking := slices.DeleteFunc(slices.Clone(p.Notes), func(n api.MoveNote) bool { return !n.Blocks(force) })
	first := blocking[0]
	code, ok := refusalCodes[first.Kind]
	if !ok {
		code = api.Refused
	}
	hints := []string{first.Hint}
	if len(blocking) > 1 {
		hints = append(hints, "--dry-run shows "+words.Count(len(blocking)-1, "more reason"))
	}
	var reason api.ErrorReason
	if first.Effect == api.MoveLoss {
		reason = api.NeedsForce
		hints = append(hints, "--force moves it anyway")
	}
	hints = slices.DeleteFunc(hints, func(hint string) bool { return hint == "" })
	return api.Errorf(code, "image %s cannot be moved: %s", p.From, first.Text).
		WithHint("%s", strings.Join(hints, "; ")).WithReason(reason)
}

// acceptedLosses returns the end of an event's text, with what Force has accepted.
func acceptedLosses(notes []api.MoveNote) (text string) {
	for _, n := range notes {
		if n.Effect == api.MoveLoss {
			text += fmt.Sprintf("; accepted: %s %s", n.Kind, n.Subject)
		}
	}
	return text
}

func (svc *Service) nameOf(p records.ImagePlace) string {
	return svc.deps.Volumes.NameOf(p.VolumeID) + "/" + p.Path
}

func (svc *Service) describe(m *records.Move) api.ImageMove {
	return api.ImageMove{
		ID: m.ID, From: svc.nameOf(m.From), To: svc.nameOf(m.To), State: api.MoveState(m.State),
		Node: m.Node, By: m.By, Since: m.Created, Ended: m.Ended, Bandwidth: m.Rate,
		Done: m.Done, Total: max(m.Total, m.Done), Canceled: m.Cancel, Slowed: m.Slowed,
		Waiting: svc.waitReason(m), Failure: m.Failure, HoldNS: int64(m.Hold), LongestHoldNS: int64(m.LongestHold),
		Lost: m.Lost, Warnings: m.Warnings,
	}
}

// waitReason returns why a move makes no progress. An array pause queues the move's I/O, so no attempt fails and
// stores a reason.
func (svc *Service) waitReason(m *records.Move) string {
	for _, id := range []string{m.From.VolumeID, m.To.VolumeID} {
		if v := svc.deps.Volumes.ByID(id); v != nil && !m.State.Ended() && hasArrayOutage(v) {
			return fmt.Sprintf("volume %s is paused: no node reaches its LUN", v.Name())
		}
	}
	return m.Waiting
}

func hasArrayOutage(v *volumes.Volume) bool {
	att, release := v.TryBorrow()
	defer release()
	return att != nil && att.IO.Outage() == volume.ArrayOutage
}

// visible returns the moves that the caller may see. A volume's token needs both volumes.
func (svc *Service) visible(ctx context.Context) ([]records.Move, error) {
	all, err := svc.store.List(ctx)
	if token := api.TokenOf(ctx); token.Limited() {
		all = slices.DeleteFunc(all, func(m records.Move) bool {
			return !slices.Contains(token.VolumeIDs, m.From.VolumeID) || !slices.Contains(token.VolumeIDs,
				m.To.VolumeID)
		})
	}
	return all, operation.APIError(err)
}

// ImageMoves serves GET /v1/moves.
func (svc *Service) ImageMoves(ctx context.Context, volume string) ([]api.ImageMove, error) {
	var only *volumes.Volume
	all, err := svc.visible(ctx)
	if err == nil && volume != "" {
		only, err = svc.deps.Volumes.ByName(volume)
	}
	if err != nil {
		return nil, err
	}
	out := []api.ImageMove{}
	for i := range all {
		if only == nil || all[i].Involves(only.ID) {
			out = append(out, svc.describe(&all[i]))
		}
	}
	return out, nil
}

// ImageMove serves GET /v1/moves/{id}.
func (svc *Service) ImageMove(ctx context.Context, id string) (api.ImageMove, error) {
	m, err := svc.find(ctx, id)
	if err != nil {
		return api.ImageMove{}, err
	}
	return svc.describe(m), nil
}

func (svc *Service) find(ctx context.Context, id string) (*records.Move, error) {
	all, err := svc.visible(ctx)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(all, func(m records.Move) bool { return m.ID == id }); i >= 0 {
		return &all[i], nil
	}
	return nil, api.Errorf(api.NotFound, "there is no move %.64q", id).WithHint("see: lunarctl image moves --all")
}
