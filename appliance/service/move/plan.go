package move

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/points"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// imagePlan is the plan of one move, and what it was made from.
type imagePlan struct {
	api.MovePlan
	cluster     *clusterSurvey
	source      *sourceSurvey
	image       protocol.Stat
	destination *destinationSurvey
	toPath      string
	forward     bool // Kubernetes knows the image by its name
}

func (p *imagePlan) fromPlace() records.ImagePlace {
	return records.ImagePlace{VolumeID: p.source.record.ID, Path: p.image.Path}
}

func (p *imagePlan) toPlace() records.ImagePlace {
	return records.ImagePlace{VolumeID: p.destination.record.ID, Path: p.toPath}
}

// note adds a note. The result is valid until the next.
func (p *imagePlan) note(effect api.MoveEffect, kind api.MoveNoteKind, subject, format string, args ...any) noteRef {
	text := fmt.Sprintf(format, args...)
	p.Notes = append(p.Notes, api.MoveNote{Kind: kind, Effect: effect, Subject: subject, Text: text})
	return noteRef{&p.Notes[len(p.Notes)-1]}
}

func (p *imagePlan) obstacle(kind api.MoveNoteKind, subject, format string, args ...any) noteRef {
	return p.note(api.MoveObstacle, kind, subject, format, args...)
}

func (p *imagePlan) remark(kind api.MoveNoteKind, subject, format string, args ...any) noteRef {
	return p.note(api.MoveRemark, kind, subject, format, args...)
}

// noteRef is a note that can still get its hint.
type noteRef struct{ *api.MoveNote }

func (n noteRef) hint(format string, args ...any) { n.Hint = fmt.Sprintf(format, args...) }

// gravity ranks the effects.
var gravity = map[api.MoveEffect]int{api.MoveRemark: 0, api.MoveLoss: 1, api.MoveObstacle: 2}

// plan says what the move of an image would do. It changes nothing, and fails only if the destination does.
func (s *clusterSurvey) plan(
	source *sourceSurvey, image protocol.Stat, destination *destinationSurvey, toPath string,
) (*imagePlan, error) {
	p := &imagePlan{cluster: s, source: source, image: image, destination: destination, toPath: toPath}
	p.MovePlan = api.MovePlan{
		From: source.record.Name + "/" + image.Path, To: destination.record.Name + "/" + toPath,
		Size: image.Size, Bytes: image.Used, Room: max(0, destination.room),
		Snapshots: []string{}, Notes: []api.MoveNote{},
	}
	p.checkPlugins()
	if p.checkNames() && p.checkOtherMoves() && destination.offline == "" {
		if err := p.checkNameFree(); err != nil {
			return nil, err
		}
	}
	p.checkImage()
	p.checkNodes()
	p.planSnapshots()
	p.checkRoom()
	p.checkLimits()
	p.planSchedules()
	p.planReplicas()
	p.planTokens()
	p.planFolderLimit()
	slices.SortStableFunc(p.Notes, func(a, b api.MoveNote) int { return gravity[b.Effect] - gravity[a.Effect] })
	return p, nil
}

// admit counts a plan among the moves under way.
func (s *clusterSurvey) admit(p *imagePlan) {
	m := records.Move{From: p.fromPlace(), To: p.toPlace(), Total: p.Bytes, Forward: p.forward}
	s.addMove(m)
	s.expect(p.destination, &m)
}

// checkNames reports whether both paths can be those of a move.
func (p *imagePlan) checkNames() bool {
	tooLong := func(part string) bool { return len(part) > unix.NAME_MAX }
	switch err := filesystem.CheckPath(p.toPath); {
	case !utf8.ValidString(p.image.Path) || !utf8.ValidString(p.toPath): // the database would alter it
		p.obstacle(api.NoteBadName, "", "the name %q is not UTF-8", p.toPath).hint("rename it in /ClusterStorage")
	case images.IsReserved(p.image.Path):
		p.obstacle(api.NoteBadName, p.From, "%s is a name reserved by Lunar", p.From)
	case err != nil:
		p.obstacle(api.NoteBadName, "", "%.300v", err)
	case images.IsReserved(p.toPath) || images.IsWithin(p.toPath, points.TestFolder):
		p.obstacle(api.NoteBadName, p.To, "%s is a name reserved by Lunar", p.To).hint("use another folder")
	case len(protocol.SnapshotPath("", p.toPath))+protocol.MaxSnapshotName >= unix.PathMax,
		slices.ContainsFunc(strings.Split(p.toPath, "/"), tooLong):
		p.obstacle(api.NoteBadName, "", "the name %.80s… is too long", p.To).
			hint("a file or folder name must not exceed %d bytes", unix.NAME_MAX)
	default:
		return true
	}
	return false
}

// checkOtherMoves reports whether no other move has a part in either name.
func (p *imagePlan) checkOtherMoves() bool {
	if m := p.cluster.busy[p.fromPlace()]; m != nil {
		name := terminal.ShellWord(p.From)
		p.obstacle(api.NoteOtherMove, m.ID, "another move of the image has not finished").
			hint("`lunarctl image move %s --watch` shows that move's progress, and --cancel stops it", name)
		return false
	}
	for i := range p.cluster.moves {
		m := &p.cluster.moves[i]
		if m.From == p.toPlace() || m.To.VolumeID == p.destination.record.ID && overlap(m.To.Path, p.toPath) {
			p.obstacle(api.NoteOtherMove, m.ID, "another move needs the name %s", p.To).
				hint("choose another name, or wait: lunarctl image moves %s", p.destination.record.Name)
			return false
		}
	}
	return true
}

// overlap reports whether two files cannot both exist.
func overlap(a, b string) bool { return images.IsWithin(a, b) || images.IsWithin(b, a) }

// checkNameFree looks at the folders above the new name, and at that name.
func (p *imagePlan) checkNameFree() error {
	at := ""
	for part := range strings.SplitAfterSeq(p.toPath, "/") {
		at += part
		f, err := p.destination.fileAt(strings.TrimSuffix(at, "/"))
		if err != nil {
			return err
		}
		if f == nil {
			break
		}
		name, isFolder := p.destination.record.Name+"/"+f.Path, f.Mode&unix.S_IFMT == unix.S_IFDIR
		switch {
		case at != p.toPath && isFolder:
			continue
		case at != p.toPath:
			p.obstacle(api.NoteNameTaken, name, "%s is not a folder", name).hint("choose another name")
		case isFolder:
			p.obstacle(api.NoteNameTaken, name, "%s is a folder", name).
				hint("to move the image into it, specify %s/", name)
		default:
			p.obstacle(api.NoteNameTaken, name, "%s exists", name).hint("choose another name")
		}
		return nil
	}
	if luns := p.cluster.luns[p.toPlace()]; len(luns) > 0 { // of an image that is missing
		l := luns[0]
		p.obstacle(api.NoteNameTaken, l.target.Name, "LUN %d of %s maps the name %s", l.number, l.target.Name, p.To).
			hint("choose another name, or: lunarctl target unmap %s %d", l.target.Name, l.number)
	}
	return nil
}

func (p *imagePlan) checkImage() {
	to, mapped := p.destination, len(p.cluster.luns[p.fromPlace()]) > 0
	if p.image.Unreadable() {
		p.Size, p.Bytes = 0, 0
		p.obstacle(api.NoteUnreadable, "", "it cannot be read").hint("lunarctl volume repair %s", p.source.record.Name)
		return
	}
	if to.sectorSize != 0 && p.Size%to.sectorSize != 0 {
		effect := api.MoveRemark
		if mapped {
			effect = api.MoveObstacle
		}
		p.note(effect, api.NoteSectorSize, "", "it cannot be a LUN on %s, whose sectors have %d bytes", to.record.Name,
			to.sectorSize).hint("lunarctl image resize %s --size %d", terminal.ShellWord(p.From),
			(p.Size/to.sectorSize+1)*to.sectorSize)
	}
	if mapped && to.offline == "" && to.largeBlocks != p.source.largeBlocks {
		p.remark(api.NoteSectorSize, "",
			"%s has a different physical block size, which the image's LUN reports once a node reopens it",
			to.record.Name).
			hint("if its hosts depend on that size, stop them, and unmap it for the move")
	}
	if p.Size > to.record.Abilities().MaxImage {
		p.obstacle(api.NoteLimit, "", "%s uses ext4, which limits files to 16TiB", to.record.Name).
			hint("choose a volume with XFS")
	}
	if !mapped && p.image.Opens > 0 && p.cluster.busy[p.fromPlace()] == nil {
		p.remark(api.NoteOpen, "", "it is open; the move fails if it was opened through /ClusterStorage").
			hint("stop the program that uses it")
	}
}

// checkNodes refuses a destination that would take a path away from the image's hosts.
func (p *imagePlan) checkNodes() {
	name := p.destination.record.Name
	if p.destination.offline != "" {
		p.obstacle(api.NoteUnavailable, "", "%s", p.destination.offline).hint("see: lunarctl volume show %s", name)
		return
	}
	for _, n := range p.destination.nodes {
		hasSource := func(o api.VolumeNode) bool { return o.Node == n.Node && o.State != api.StateAbsent }
		if n.State != api.StateAbsent || !slices.ContainsFunc(p.source.nodes, hasSource) {
			continue
		}
		// Any node that has the source may become its coordinator, and then has to go on with the move.
		effect := api.MoveRemark
		if len(p.cluster.luns[p.fromPlace()]) > 0 {
			effect = api.MoveObstacle
		}
		p.note(effect, api.NoteUnavailable, n.Node, "node %s could not serve it from %s: %s", n.Node, name,
			cmp.Or(n.Reason, "that volume is unavailable there")).hint("see: lunarctl volume show %s", name)
	}
}

func (p *imagePlan) checkRoom() {
	if to := p.destination; to.offline == "" && p.Bytes > to.room {
		p.obstacle(api.NoteNoSpace, "", "it needs %s, but %s has %s available after its reserve and earlier moves",
			api.RoundSize(p.Bytes), to.record.Name, api.RoundSize(p.Room)).
			hint("free space on that volume, or delete snapshots of the image")
	}
}

func (p *imagePlan) checkLimits() {
	if len(p.cluster.moves) >= records.MaxMoves {
		p.obstacle(api.NoteLimit, "", "the limit of %d unfinished moves has been reached", records.MaxMoves).
			hint("try again when some moves have finished")
	}
	targets := map[*records.Target]bool{}
	for _, l := range p.cluster.luns[p.fromPlace()] {
		targets[l.target] = true
	}
	if len(targets) > records.MaxMovedTargets {
		p.obstacle(api.NoteLimit, "", "%d targets map it, but a move can update at most %d", len(targets),
			records.MaxMovedTargets).hint("unmap it from some targets")
	} else if !records.FitsSwap(targets, p.source.storedSize()+p.destination.storedSize()) {
		p.obstacle(api.NoteLimit, "", "the records of its %d targets and of both volumes exceed %d KiB",
			len(targets), records.MaxSwapBytes>>10).hint("unmap it from some targets")
	}
	if _, err := withSettings(p.source.record, p.image.Path, p.destination.record, p.toPath); err != nil {
		p.obstacle(api.NoteLimit, "", "%s cannot store the image's settings: %v", p.destination.record.Name, err)
	}
}
