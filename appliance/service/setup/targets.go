package setup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
)

// identityIndex finds the LUNs that an identity or an image's path is bound to.
type identityIndex struct {
	byNAA, bySerial, byImage map[string]placedLUN
}

type placedLUN struct {
	target string
	records.LUN
}

func indexIdentities(all []records.Target) identityIndex {
	x := identityIndex{map[string]placedLUN{}, map[string]placedLUN{}, map[string]placedLUN{}}
	for i := range all {
		for _, l := range all[i].LUNs {
			x.add(all[i].Name, l)
		}
	}
	return x
}

func imageKey(l *records.LUN) string { return l.VolumeID + "/" + l.Path }

func (x identityIndex) add(target string, l records.LUN) {
	placed := placedLUN{target, l}
	x.byNAA[l.NAA], x.bySerial[l.Serial], x.byImage[imageKey(&l)] = placed, placed, placed
}

// check refuses an image whose identity is another mapped image's, or that is mapped under another one.
func (x identityIndex) check(l records.LUN) error {
	if o, ok := x.byImage[imageKey(&l)]; ok && o.DiskID() != l.DiskID() {
		return api.Errorf(api.Exists, "%s was naa.%s, but LUN %d of %s maps that name as naa.%s",
			l.Path, l.NAA, o.Number, o.target, o.NAA).WithHint(unmapHint, o.target, o.Number)
	}
	for _, o := range []placedLUN{x.byNAA[l.NAA], x.bySerial[l.Serial]} {
		if o.target != "" && imageKey(&o.LUN) != imageKey(&l) {
			return api.Errorf(api.Exists, "the identity of %s is taken by LUN %d of %s", l.Path, o.Number, o.target).
				WithHint(unmapHint, o.target, o.Number)
		}
	}
	return nil
}

const unmapHint = "if no host needs that LUN: lunarctl target unmap %s %d"

func findTarget(all []records.Target, name string) int {
	return slices.IndexFunc(all, func(t records.Target) bool { return t.Name == name })
}

// mergeTarget returns wanted, or the target of its name with the LUNs of both. That one keeps its access
// rules, so it gets no LUN if it admits a host that wanted does not.
func mergeTarget(all []records.Target, wanted *records.Target) (records.Target, error) {
	merged := *wanted
	merged.LUNs = nil
	if i := findTarget(all, wanted.Name); i >= 0 {
		merged = all[i]
		merged.LUNs = slices.Clone(merged.LUNs)
	}
	merged.History = wanted.History // MergeTarget adds it to the stored history
	merged.Reused = wanted.Reused
	index := indexIdentities(all)
	for _, l := range wanted.LUNs {
		switch old, taken := merged.LUN(l.Number); {
		case taken && old == l:
			continue
		case taken && imageKey(&old) != imageKey(&l):
			return merged, api.Errorf(api.Exists, "LUN %d of %s is taken by another image", l.Number, merged.Name).
				WithHint(unmapHint, merged.Name, l.Number)
		}
		if err := cmp.Or(index.check(l), checkNoWider(&merged, wanted)); err != nil {
			return merged, err
		}
		index.add(merged.Name, l)
		merged.LUNs = append(merged.LUNs, l)
		slices.SortFunc(merged.LUNs, func(a, b records.LUN) int { return cmp.Compare(a.Number, b.Number) })
	}
	if has, saved := merged.CHAP, wanted.CHAP; has != nil && saved != nil && len(has.Sealed)+len(has.MutualSealed) == 0 &&
		has.User == saved.User && has.MutualUser == saved.MutualUser {
		merged.CHAP = saved // the restore of another volume had no secrets
	}
	return merged, nil
}

// avoidRetired refuses or renumbers the LUNs of wanted whose numbers another disk has retired in this cluster.
func (svc *Service) avoidRetired(
	ctx context.Context, p *Plan, all []records.Target, wanted *records.Target, parts Parts,
) error {
	used, err := svc.deps.DB.UsedNumbers(ctx, wanted.Name)
	if err != nil {
		return err
	}
	var stored records.Target
	if i := findTarget(all, wanted.Name); i >= 0 {
		stored = all[i]
	}
	for _, u := range used {
		_, mapped := stored.LUN(u.Number) // mergeTarget judges that
		at := slices.IndexFunc(wanted.LUNs, func(l records.LUN) bool { return l.Number == u.Number && l.NAA != u.NAA })
		switch {
		case mapped || u.NAA == "" || at < 0:
		case parts&Renumber == 0:
			return api.Errorf(api.Refused, "LUN %d of %s is retired: it belonged to the disk naa.%s",
				u.Number, wanted.Name, u.NAA).
				WithHint("once every host has deleted its device for that disk, use --reuse").
				WithReason(api.NeedsReuse)
		case !slices.Contains(wanted.Reused, u):
			p.renumber(wanted, at, used, u.NAA)
		}
	}
	return nil
}

// renumber gives the LUN wanted.LUNs[at] another number, or leaves it out if none is left. used has the numbers of the
// target in this cluster, where the disk formerNAA has retired the LUN's number.
func (p *Plan) renumber(wanted *records.Target, at int, used []records.UsedNumber, formerNAA string) {
	l := wanted.LUNs[at]
	why := fmt.Sprintf("LUN %d of %s is retired at this site: it belonged to the disk naa.%s",
		l.Number, wanted.Name, formerNAA)
	image := p.volume.Name + "/" + l.Path
	number, ok := otherNumber(wanted, used, l.NAA)
	if !ok {
		p.warn("%s, and no number is unused; map %s in another target, or with --reuse", why, image)
		wanted.LUNs = slices.Delete(wanted.LUNs, at, at+1)
		return
	}
	p.warn("%s, so %s is LUN %d", why, image, number)
	wanted.LUNs[at].Number = number
}

// otherNumber returns the disk's previous number in this cluster, so that a repeated plan chooses the same. Otherwise
// it returns the lowest number that neither cluster has used.
func otherNumber(wanted *records.Target, used []records.UsedNumber, naa string) (uint16, bool) {
	taken := map[uint16]bool{}
	for _, l := range wanted.LUNs {
		taken[l.Number] = true
	}
	for _, u := range slices.Backward(used) {
		if u.NAA == naa && !taken[u.Number] {
			return u.Number, true
		}
	}
	for _, u := range slices.Concat(used, wanted.History) {
		taken[u.Number] = true
	}
	for number := range uint16(records.MaxLUNs) {
		if !taken[number] {
			return number, true
		}
	}
	return 0, false
}

func checkNoWider(t, saved *records.Target) error {
	stranger := slices.IndexFunc(t.Allow, func(name string) bool { return !slices.Contains(saved.Allow, name) })
	switch {
	case t.ManagedBy != "": // the disk was given to this host or group, whose current members and CHAP apply
	case saved.CHAP != nil && t.CHAP == nil:
		return api.Errorf(api.Exists, "target %s already exists, but lacks the CHAP authentication of the saved target",
			t.Name).
			WithHint("set CHAP first: lunarctl target chap %s --user USER", t.Name)
	case saved.CHAP != nil && t.CHAP.User != saved.CHAP.User:
		return api.Errorf(api.Exists, "target %s already exists, with the CHAP user %q", t.Name, t.CHAP.User).
			WithHint("set the saved CHAP user first: lunarctl target chap %s --user %s",
				t.Name, terminal.ShellWord(saved.CHAP.User))
	case saved.Restricted && !t.Restricted:
		return api.Errorf(api.Exists, "target %s already exists, and it admits every initiator", t.Name).
			WithHint("restrict it first: lunarctl target allow %s INITIATOR", t.Name)
	case saved.Restricted && stranger >= 0 && records.IsHostTarget(t.Name):
		return api.Errorf(api.Exists, "target %s already exists, and also admits %s", t.Name, t.Allow[stranger]).
			WithHint("first run `lunarctl host create` or `host-group create` with --adopt %s", t.Name)
	case saved.Restricted && stranger >= 0:
		return api.Errorf(api.Exists, "target %s already exists, and it also admits %s", t.Name, t.Allow[stranger]).
			WithHint("remove that initiator during the restore: lunarctl target allow %s %s --remove",
				t.Name, t.Allow[stranger])
	}
	return nil
}

// warnOfWiderAccess names what a managed target permits beyond the saved rules. After a failback, the saved rules may
// be the newer rules. A refusal would keep all disks offline.
func (p *Plan) warnOfWiderAccess(hosts *records.HostDirectory, saved *records.Target) {
	owner := hosts.OwnerOf(saved.Name)
	if owner == nil {
		return
	}
	added := slices.DeleteFunc(hosts.Initiators(owner), func(name string) bool {
		return !saved.Restricted || slices.Contains(saved.Allow, name)
	})
	if len(added) > 0 {
		p.warn("%s also admits %s, which had no access to these disks", owner, strings.Join(added, ", "))
	}
	if saved.CHAP != nil && (owner.CHAP == nil || owner.CHAP.User != saved.CHAP.User) {
		p.warn("%s does not require the CHAP user %q, which protected these disks", owner, saved.CHAP.User)
	}
}
