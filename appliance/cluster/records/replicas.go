package records

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/secret"
)

// MaxReplicas bounds the number of replicas in a cluster.
const MaxReplicas = 128

// Replica is this site's record of a group of images that another site has too. Package replica interprets it.
type Replica struct {
	ID       string   `json:"id"` // the same at both sites
	Name     string   `json:"name"`
	Site     string   `json:"site"`
	Guest    bool     `json:"guest,omitempty"` // it was not created here, so the site's rules apply
	VolumeID string   `json:"volumeId"`
	Folder   string   `json:"folder,omitempty"`
	Sources  []string `json:"sources,omitempty"` // folders and images in Folder; none: all

	ReplicaSettings
	Far  ReplicaNotice `json:"far"` // what the other site has said last
	Test ReplicaTest   `json:"test,omitzero"`

	Warnings    []string `json:"warnings,omitempty"`    // of the last point that was taken here
	Obstacle    string   `json:"obstacle,omitempty"`    // why a failover to this site would be refused
	StandbyKeep string   `json:"standbyKeep,omitempty"` // replaces a default Keep when this site becomes a standby
	Deleting    bool     `json:"deleting,omitempty"`    // its points are being removed

	SiteKey string `json:"siteKey,omitempty"` // the fingerprint that the other site had when it last had the replica
	// FirstSite marks a Guest that has taken the place of the site which created the replica.
	FirstSite bool `json:"firstSite,omitempty"`
	// Adopted means that the record was rebuilt from the volume, and no administrator has made it a primary since.
	Adopted bool `json:"adopted,omitempty"`

	Home ReplicaHome `json:"home,omitzero"` // of a primary
	// Confirmations counts how often an administrator has said that this site is the only primary.
	Confirmations int64 `json:"confirmations,omitempty"`
	// OwnPortGroups gives the LUNs other target port group IDs than at the other site. It is set before a failover
	// maps them, since hosts do not expect the IDs of a LUN to change.
	OwnPortGroups bool `json:"ownPortGroups,omitempty"`

	ReplicaState
	Revision int64 `json:"-"` // changes with every update
}

// IsSecondSite holds at exactly one site of a replica: the site that uses OwnPortGroups.
func (r *Replica) IsSecondSite() bool { return r.Guest && !r.FirstSite }

// Covers reports whether the image at a path of the replica's volume belongs to the replica.
func (r *Replica) Covers(p string) bool {
	within := func(source string) bool {
		area := strings.Trim(r.Folder+"/"+source, "/")
		return area == "" || p == area || strings.HasPrefix(p, area+"/")
	}
	return len(r.Sources) == 0 && within("") || slices.ContainsFunc(r.Sources, within)
}

// ReplicaSettings is what each site chooses for itself.
type ReplicaSettings struct {
	Every      time.Duration `json:"everyNs"`
	Keep       string        `json:"keep"`
	Rate       int64         `json:"rate,omitempty"`
	NoHooks    bool          `json:"noHooks,omitempty"`
	NoCompress bool          `json:"noCompress,omitempty"`
	Paused     bool          `json:"paused,omitempty"`
	Strict     bool          `json:"strict,omitempty"` // needs the feature replica-guard
	// VerifyEvery is the interval of verifications: 0 for the default, and negative for none.
	VerifyEvery time.Duration `json:"verifyEveryNs,omitempty"`
}

// ReplicaHome says where a primary runs, so that a copy of it notices that it is one.
type ReplicaHome struct {
	WWID string `json:"wwid"` // of its volume's LUN
	// Machines has the nodes by their numbers as members, which are never reused. A single node has the number 0.
	Machines map[uint16]ReplicaMachine `json:"machines,omitempty"`
}

// ReplicaMachine is the machine of a node. An empty field is unknown.
type ReplicaMachine struct {
	Firmware string `json:"firmware,omitempty"` // a digest of the firmware's UUID
	System   string `json:"system,omitempty"`   // a digest of /etc/machine-id
	// File identifies the backing file of a loop device, whose WWID the volume's record does not follow.
	File string `json:"file,omitempty"`
}

// ReplicaNotice is what a site tells the other of its settings.
type ReplicaNotice struct {
	Place  string        `json:"place"` // VOLUME or VOLUME/FOLDER
	Every  time.Duration `json:"everyNs"`
	Paused bool          `json:"paused,omitempty"`
	// Recovery means that all nodes of the site have the feature replica-recovery.
	// Until 0.10: a site of 0.8 needs to be told, and may itself have an older node.
	Recovery bool `json:"recovery,omitempty"`
}

// ReplicaTest describes the clones of a point. The zero value means that there are none.
type ReplicaTest struct {
	Point  string    `json:"point"`
	Since  time.Time `json:"since"`
	Target string    `json:"target,omitempty"` // empty until all is made
	Paths  []string  `json:"paths,omitempty"`
	LUNs   []TestLUN `json:"luns,omitempty"` // of the first Paths; none if a node of 0.8 has begun the test
}

// TestLUN has the number of a test's clone, and the number that its image had at the primary site, if any.
type TestLUN struct {
	Number     uint16  `json:"number"`
	Production *uint16 `json:"production,omitempty"`
}

// maxTestPathBytes leaves room in a replica's record for its points.
const maxTestPathBytes = store.MaxRecordSize * 3 / 8

// SetPaths keeps as many of the first paths as fit into the record. The end of a test does not depend on them: it finds
// the clones by their marks.
func (t *ReplicaTest) SetPaths(paths []string) {
	t.Paths = paths
	size := 0
	for i, path := range paths {
		size += encodedSize(path)
		if size > maxTestPathBytes {
			t.Paths = paths[:i]
			return
		}
	}
}

// ReplicaStore reads and writes replicas.
type ReplicaStore struct{ kv *store.KV }

// ReplicaStore returns the store of replicas.
func (c *Catalog) ReplicaStore() *ReplicaStore { return &ReplicaStore{c.kv} }

// List returns the replicas, sorted by name.
func (rs *ReplicaStore) List(ctx context.Context) ([]Replica, error) {
	stored, _, err := store.List[Replica](ctx, rs.kv, store.ReplicaKeys)
	for i := range stored {
		stored[i].Value.Revision = stored[i].Revision
		stored[i].Value.withholdHookCommands()
	}
	all := store.Values(stored)
	slices.SortFunc(all, func(a, b Replica) int { return strings.Compare(a.Name, b.Name) })
	return all, err
}

// Get returns a replica, or ErrNotFound.
func (rs *ReplicaStore) Get(ctx context.Context, id string) (Replica, error) {
	r, err := store.Get[Replica](ctx, rs.kv, store.ReplicaKeys+id)
	r.Value.Revision = r.Revision
	r.Value.withholdHookCommands()
	return r.Value, err
}

// Until 0.10: release 0.8 stores the command of a failed hook in the warnings.
func (r *Replica) withholdHookCommands() {
	for i, text := range r.Warnings {
		r.Warnings[i] = secret.WithoutHookCommand(text)
	}
}

// Update changes a replica. change may run several times, and gets the present Revision.
func (rs *ReplicaStore) Update(ctx context.Context, id string, change func(*Replica) error) (out Replica, _ error) {
	err := store.RetryOnConflict(func() (bool, error) {
		read, err := store.Get[Replica](ctx, rs.kv, store.ReplicaKeys+id)
		if err != nil {
			return false, err
		}
		read.Value.Revision = read.Revision
		read.Value.withholdHookCommands()
		if err := change(&read.Value); err != nil {
			return false, err
		}
		out = read.Value
		return read.Save(ctx, rs.kv)
	})
	return out, err
}

// UpdateAmong is Update for a change that depends on the other replicas.
func (rs *ReplicaStore) UpdateAmong(
	ctx context.Context, id string, change func(r *Replica, others []Replica) error,
) (out Replica, _ error) {
	err := store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[Replica](ctx, rs.kv, store.ReplicaKeys)
		if err != nil {
			return false, err
		}
		i := slices.IndexFunc(all, func(r store.Record[Replica]) bool { return r.Value.ID == id })
		if i < 0 {
			return false, store.ErrNotFound
		}
		read := all[i]
		if err := change(&read.Value, store.Values(slices.Delete(all, i, i+1))); err != nil {
			return false, err
		}
		out = read.Value
		return read.Save(ctx, rs.kv, store.UnchangedSince(store.ReplicaKeys, revision))
	})
	return out, err
}

// Add stores a replica if check accepts it beside the others. It returns ErrExists if the ID is taken.
func (rs *ReplicaStore) Add(ctx context.Context, r *Replica, check func(others []Replica) error) error {
	return store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[Replica](ctx, rs.kv, store.ReplicaKeys)
		if err != nil {
			return false, err
		}
		others := store.Values(all)
		switch err := check(others); {
		case err != nil:
			return false, err
		case slices.ContainsFunc(others, func(o Replica) bool { return o.ID == r.ID }):
			return false, fmt.Errorf("replica %s: %w", r.ID, store.ErrExists)
		case len(others) >= MaxReplicas:
			return false, fmt.Errorf("%w: at most %d replicas", store.ErrFull, MaxReplicas)
		}
		return rs.kv.Put(ctx, store.ReplicaKeys+r.ID, r, store.UnchangedSince(store.ReplicaKeys, revision))
	})
}

// Remove deletes a replica, if it exists.
func (rs *ReplicaStore) Remove(ctx context.Context, id string) error {
	_, err := rs.kv.Commit(ctx, nil, clientv3.OpDelete(store.ReplicaKeys+id))
	return err
}

// Watch calls changed at the start and after every change, until ctx ends or the watch fails.
func (rs *ReplicaStore) Watch(ctx context.Context, changed func()) error {
	return rs.kv.WatchPrefix(ctx, store.ReplicaKeys, func() error { changed(); return nil })
}
