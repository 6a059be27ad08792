package move

import (
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/terminal"
)

// The names that the plugins give their disks. They keep no list, and find a disk by its volume and path.
var (
	proxmoxDisk = regexp.MustCompile(`^.+/(?:vm|base)-([1-9]\d*)-[^/]+\.raw$`)
	csiDisk     = regexp.MustCompile(`^[^/]+/(?:limit-[^/]+/)?` + // a storage class with a limit has a folder
		`(?:(?:pvc|snapshot)-[a-z0-9-]{1,48}|csi-[a-z0-9-]{0,16}-[0-9a-f]{24})\.img$`)
)

// csiInitiator begins the names under which the CSI driver attaches nodes.
const csiInitiator = "iqn.2026-01.lunar.csi:"

// attachedTarget returns the target that a plugin has made for an image, or nil.
func (s *clusterSurvey) attachedTarget(place records.ImagePlace) *records.Target {
	for _, l := range s.luns[place] {
		if l.number == 0 && strings.HasPrefix(l.target.Name, store.AttachedPrefix) {
			return l.target
		}
	}
	return nil
}

func (p *imagePlan) checkPlugins() {
	guest, attached := proxmoxDisk.FindStringSubmatch(p.image.Path), p.cluster.attachedTarget(p.fromPlace())
	notCSI := func(initiator string) bool { return !strings.HasPrefix(initiator, csiInitiator) }
	isOwn := func(f records.Forward) bool { return f.ImagePlace == p.fromPlace() }
	movedBefore := slices.ContainsFunc(p.cluster.forwards[p.image.Path], isOwn)
	switch {
	case guest != nil:
		p.obstacle(api.NoteProxmox, guest[1], "it is a disk of Proxmox guest %s, which would no longer find it",
			guest[1]).
			hint("in Proxmox, with a storage on the other volume: qm disk move %[1]s DISK STORAGE --delete 1, "+
				"or: pct move-volume %[1]s DISK STORAGE --delete 1", guest[1])
	case attached != nil && slices.ContainsFunc(attached.Allow, notCSI):
		p.obstacle(api.NoteAttached, attached.Name, "a plugin has attached hosts to it, and refers to it by this name").
			hint("move it with the program that owns it")
	case attached != nil || movedBefore || p.cluster.anyHandle || csiDisk.MatchString(p.image.Path):
		p.planForward(movedBefore)
	}
	p.checkNameNotForwarded(&p.destination.record, p.toPath)
}

// planForward lets the handle of a Kubernetes volume lead to the new place.
func (p *imagePlan) planForward(movedBefore bool) {
	p.forward = true
	p.checkNameNotForwarded(&p.source.record, p.image.Path)
	switch {
	case p.toPath != p.image.Path:
		p.obstacle(api.NoteKubernetes, "", "it is a Kubernetes volume, which has to keep its path").
			hint("specify only the volume %s", p.destination.record.Name)
	case !movedBefore && p.cluster.forwardCount >= records.MaxForwards:
		p.obstacle(api.NoteLimit, "", "%d Kubernetes volumes have moved, which is the limit", records.MaxForwards).
			hint("for deleted Kubernetes volumes: lunarctl image move VOLUME/PATH --forget")
	default:
		p.remark(api.NoteKubernetes, "", "Kubernetes keeps its handle, and the CSI driver follows it")
	}
}

// checkNameNotForwarded refuses a name by which Kubernetes means another image.
func (p *imagePlan) checkNameNotForwarded(v *records.Volume, path string) {
	for _, f := range p.cluster.forwards[path] {
		if name := v.Name + "/" + path; f.ImagePlace != p.fromPlace() && f.Concerns(v.ID, v.Name) {
			p.obstacle(api.NoteNameTaken, name, "%s is a name of another Kubernetes volume, which has moved", name).
				hint("if that Kubernetes volume was deleted: lunarctl image move %s --forget", terminal.ShellWord(name))
		}
	}
}

// planTokens tells of the tokens that reach the image now, and not at the destination.
func (p *imagePlan) planTokens() {
	for _, t := range p.cluster.tokens {
		if !slices.Contains(t.VolumeIDs, p.source.record.ID) || slices.Contains(t.VolumeIDs, p.destination.record.ID) {
			continue
		}
		subject, who := "", "a token"
		if p.cluster.namesTokens {
			subject, who = t.Name, "token "+t.Name
		}
		to := p.destination.record.Name
		const replace = "grant the token access to both volumes: lunarctl token create NAME --role ROLE --volume " +
			"%s --volume %s --replace"
		switch target := p.targetOf(&t); {
		case p.forward && t.Role != api.TokenViewer:
			p.note(api.MoveLoss, api.NoteToken, subject,
				"%s is not valid for %s; a CSI driver using it could not attach or detach the image",
				who, to).hint(replace, p.source.record.Name, to)
		case target != "":
			p.note(api.MoveLoss, api.NoteToken, subject,
				"%s is not valid for %s, and could no longer change the image's target %s",
				who,
				to, target).hint(replace, p.source.record.Name, to)
		case p.cluster.namesTokens:
			p.remark(api.NoteToken, subject, "%s is not valid for %s, and loses access to the image", who, to)
		}
	}
}

// targetOf returns a target that a token has made and that maps the image, or "".
func (p *imagePlan) targetOf(t *records.AccessToken) string {
	for _, l := range p.cluster.luns[p.fromPlace()] {
		if owner := p.cluster.owners[l.target.Name]; owner.Token == t.Name && owner.Created.Equal(l.target.Created) {
			return l.target.Name
		}
	}
	return ""
}
