package tokens

import (
	"context"
	"io/fs"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// Limits of a folder's token.
const (
	maxFolders     = 16
	maxFolderBytes = 255
)

// folderHashOf is the hash of a folder's token. Release 0.8 ignores Folders, and would grant the whole volume. It
// looks a secret up by hashOf, and so does not find this token. No secret has this prefix.
func folderHashOf(secret string) string { return hashOf("folder " + secret) }

// find returns the token with that secret, or nil. A folder's token is invalid without its folders, which release 0.8
// drops when it carries the token on a volume's disk.
func (set *tokenSet) find(secret string) *records.AccessToken {
	if t := set.byHash[folderHashOf(secret)]; t != nil && len(t.Folders) > 0 && len(t.VolumeIDs) > 0 {
		return t
	}
	return set.byHash[hashOf(secret)]
}

// confine gives a new token the folders of r, if there are any. They need not exist yet.
func (svc *Service) confine(ctx context.Context, t *records.AccessToken, secret string, r api.CreateAPIToken) error {
	switch {
	case len(r.Folders) == 0:
		return nil
	case len(r.Volumes) == 0:
		return api.Errorf(api.Invalid, "a token for a folder needs the folder's volume").WithHint("add --volume")
	case len(r.Folders) > maxFolders:
		return api.Errorf(api.Invalid, "a token can cover at most %d folders, or whole volumes", maxFolders)
	}
	for _, given := range r.Folders {
		folder := strings.TrimSuffix(given, "/")
		if !fs.ValidPath(folder) || folder == "." || strings.ContainsAny(folder, "@\x00") ||
			len(folder) > maxFolderBytes {
			return api.Errorf(api.Invalid, "%.100q is not a valid folder", given).
				WithHint("give its path within the volume in up to %d bytes, such as proxmox", maxFolderBytes)
		}
		t.Folders = append(t.Folders, folder)
	}
	slices.Sort(t.Folders)
	t.Folders = slices.Compact(t.Folders)
	t.Hash = folderHashOf(secret)
	return svc.d.Peers.Require(ctx, api.FeatureFolderTokens)
}
