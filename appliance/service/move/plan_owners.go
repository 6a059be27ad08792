package move

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// The names that the plugins give their disks. They keep no list, and find a disk by its volume and path.
var (
	proxmoxDisk = regexp.MustCompile(`^.+/(?:vm|base)-([1-9]\d*)-[^/]+\.raw$`)
	csiDisk     = regexp.MustCompile(`^[^/]+/(?:pvc-[a-z0-9-]{1,48}|csi-[a-z0-9-]{0,16}-[0-9a-f]{24})\.img$`)
)

// attachedTarget returns the target that a plugin has made for the image, or nil.
func (p *imagePlan) attachedTarget() *records.Target {
	for _, l := range p.cluster.luns[p.fromPlace()] {
		if l.number == 0 && strings.HasPrefix(l.target.Name, store.AttachedPrefix) {
			return l.target
		}
	}
	return nil
}

func (p *imagePlan) checkPlugins() {
	guest, attached := proxmoxDisk.FindStringSubmatch(p.image.Path), p.attachedTarget()
	switch {
	case guest != nil:
		p.obstacle(api.NoteProxmox, guest[1], "it is a disk of Proxmox's guest %s, which would not find it", guest[1]).
			hint("in Proxmox, with a storage on the other volume: qm disk move %[1]s DISK STORAGE --delete 1, "+
				"or: pct move-volume %[1]s DISK STORAGE --delete 1", guest[1])
	case csiDisk.MatchString(p.image.Path):
		name := strings.TrimSuffix(path.Base(p.image.Path), ".img")
		p.obstacle(api.NoteKubernetes, name, "it is the Kubernetes volume %s, whose handle names this place for good", name).
			hint("copy its files to a claim of a storage class on the other volume")
	case attached != nil:
		p.obstacle(api.NoteAttached, attached.Name, "a plugin has attached hosts to it, and knows it by this name").
			hint("move it with the program that owns it")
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
		if target := p.targetOf(&t); target != "" {
			p.note(api.MoveLoss, api.NoteToken, subject, "%s is not for %s, and could no longer change its target %s", who,
				to, target).hint("replace it by one for both volumes: lunarctl token create --help")
		} else if p.cluster.namesTokens {
			p.remark(api.NoteToken, subject, "%s is not for %s, and no longer reaches it", who, to)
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
