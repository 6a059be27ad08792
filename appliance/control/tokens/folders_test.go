package tokens

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestFolderTokenNeverCoversItsVolume(t *testing.T) {
	secret := newSecret()
	stored := &records.AccessToken{Hash: folderHashOf(secret), VolumeIDs: []string{"v"}, Folders: []string{"f"}}
	set := &tokenSet{byHash: map[string]*records.AccessToken{stored.Hash: stored}}
	if set.find(secret) != stored {
		t.Error("the token is not found")
	}
	if set.byHash[hashOf(secret)] != nil {
		t.Error("release 0.8 finds the token")
	}
	if stored.Folders = nil; set.find(secret) != nil {
		t.Error("the token is valid after release 0.8 has dropped its folders")
	}
}
