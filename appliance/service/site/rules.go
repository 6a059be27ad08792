package site

import (
	"context"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/sitetoken"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/filesystem"
)

// Limits of what the administrator gives.
const (
	maxSites   = 32 // with the unused tokens
	maxName    = 32
	maxAllowed = 64
	maxFolder  = 1024 // bytes
)

var siteName = regexp.MustCompile(fmt.Sprintf(`^[A-Za-z0-9][A-Za-z0-9._-]{0,%d}$`, maxName-1))

// Peer is a paired site, and the rules that this cluster has for it.
type Peer struct {
	Name  string   // chosen here
	Allow []string // VOLUME or VOLUME/FOLDER, by the volumes' present names
	Keep  string   // retention of its new replicas; empty: the default
	Key   string   // its fingerprint, which changes when the site is rebuilt
}

// CheckAllowed returns nil if the site may replicate to that image or folder of the volume; "" is the whole volume.
// The error tells nothing about what exists.
func (p Peer) CheckAllowed(volume, name string) error {
	full := strings.TrimSuffix(volume+"/"+name, "/")
	within := func(allowed string) bool { return strings.HasPrefix(full+"/", allowed+"/") }
	wellFormed := !strings.Contains(volume, "/") && filesystem.CheckPathOrRoot(name) == nil
	if wellFormed && slices.ContainsFunc(p.Allow, within) {
		return nil
	}
	allowed := "nowhere"
	if len(p.Allow) > 0 {
		allowed = "only to " + strings.Join(p.Allow, ", ")
	}
	return api.Errorf(api.Forbidden, "%.200q is not allowed: %s may replicate %s", full, p.Name, allowed).
		WithHint("`lunarctl site set %s --allow VOLUME[/FOLDER]` changes that", p.Name)
}

// peer leaves out the folders of volumes that the cluster no longer has.
func (v *pairingView) peer(site *records.Site) Peer {
	p := Peer{Name: site.Name, Keep: site.Keep, Key: site.Fingerprint}
	for _, allowed := range site.Allow {
		if volume, ok := v.volumes[allowed.VolumeID]; ok {
			p.Allow = append(p.Allow, path.Join(volume, allowed.Folder))
		}
	}
	return p
}

// checkName does not quote the name, which may be a token in the wrong place.
func checkName(name string) error {
	if !siteName.MatchString(name) || strings.HasPrefix(name, sitetoken.Prefix) {
		return api.Errorf(api.Invalid, "the site name is not valid").
			WithHint("use 1 to %d letters, digits, '-', '_' and '.', beginning with a letter or digit", maxName)
	}
	return nil
}

// parseTerms checks what the administrator gives for a new site.
func (s *Service) parseTerms(
	ctx context.Context, name string, rules api.SiteRules, addresses []string,
) (terms records.SiteTerms, err error) {
	if s.deps.Witness {
		return terms, api.Errorf(api.Refused, "a witness does not communicate with other sites").
			WithHint("use another node")
	}
	terms.Name = name
	if err = checkName(name); err != nil {
		return terms, err
	}
	if terms.Keep, err = s.parseKeep(rules.Keep); err != nil {
		return terms, err
	}
	if terms.Advertise, err = parseAddresses(addresses); err != nil {
		return terms, err
	}
	terms.Allow, err = s.parseAllow(ctx, rules.Allow)
	return terms, err
}

func (s *Service) parseKeep(text string) (string, error) {
	if strings.TrimSpace(text) == "" {
		return "", nil
	}
	policy, err := retention.Parse(text)
	if err != nil {
		return "", api.Errorf(api.Invalid, "%v", err)
	}
	return policy.String(), s.checkKeep(policy.String())
}

// parseAllow binds each folder to its volume's ID, so that it follows a rename and not the name.
func (s *Service) parseAllow(ctx context.Context, names []string) (folders []records.SiteFolder, _ error) {
	if len(names) > maxAllowed {
		return nil, api.Errorf(api.Invalid, "a site can be allowed at most %d volumes and folders", maxAllowed)
	}
	volumes, err := s.deps.Catalog.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		volume, folder, _ := strings.Cut(strings.TrimSuffix(name, "/"), "/")
		i := slices.IndexFunc(volumes, func(v records.Volume) bool { return v.Name == volume })
		if i < 0 {
			return nil, api.Errorf(api.NotFound, "there is no volume %.40q", volume).
				WithHint("allow VOLUME or VOLUME/FOLDER of this cluster; `lunarctl volume list` shows the volumes")
		}
		if filesystem.CheckPathOrRoot(folder) != nil || strings.HasPrefix(folder, ".") || len(folder) > maxFolder {
			return nil, api.Errorf(api.Invalid, "%.200q is not a valid folder for images", name).
				WithHint("write it as VOLUME/FOLDER, without empty parts, and not beginning with a dot")
		}
		if f := (records.SiteFolder{VolumeID: volumes[i].ID, Folder: folder}); !slices.Contains(folders, f) {
			folders = append(folders, f)
		}
	}
	return folders, nil
}
