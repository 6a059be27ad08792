package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
)

// MoveImage moves an image to another volume while hosts use it. It needs the feature image-move.
type MoveImage struct {
	Image string `json:"image"` // VOLUME/PATH
	// To is VOLUME or VOLUME/, where the image keeps its path; VOLUME/FOLDER/; or VOLUME/PATH.
	To string `json:"to"`
	MoveOptions
}

// MoveOptions is what the move of an image and the drain of a volume have in common.
type MoveOptions struct {
	Bandwidth int64 `json:"bandwidth,omitempty"` // most bytes per second that one move copies; 0: no limit
	DryRun    bool  `json:"dryRun,omitempty"`    // only plan; obstacles are notes then, and no error
	Force     bool  `json:"force,omitempty"`     // accept the notes whose effect is a loss

	// Kubernetes says that a PersistentVolume may name the image of a MoveImage. It has no effect on a drain.
	Kubernetes bool `json:"kubernetes,omitempty"`
}

// MoveEffect says whether a note stands in the way of a move.
type MoveEffect string

// The effects of a note.
const (
	MoveRemark   MoveEffect = "remark"   // the move goes ahead
	MoveLoss     MoveEffect = "loss"     // it needs Force
	MoveObstacle MoveEffect = "obstacle" // it is refused
)

// MoveNoteKind says what a note is about.
type MoveNoteKind string

// The kinds of notes. Later releases may add some.
const (
	NoteBadName          MoveNoteKind = "bad-name"          // reserved, too long, or not UTF-8
	NoteNameTaken        MoveNoteKind = "name-taken"        // at the destination
	NoteOtherMove        MoveNoteKind = "other-move"        // of that image, or to that name
	NoteLimit            MoveNoteKind = "limit"             // of moves, targets, settings or a file's size
	NoteNoSpace          MoveNoteKind = "no-space"          // at the destination
	NoteUnavailable      MoveNoteKind = "unavailable"       // the destination, on some node
	NoteUnreadable       MoveNoteKind = "unreadable"        // the image's inode is damaged
	NoteSectorSize       MoveNoteKind = "sector-size"       // the image's size does not suit the destination
	NoteOpen             MoveNoteKind = "open"              // the image is open, but not as a LUN
	NoteNoSnapshots      MoveNoteKind = "no-snapshots"      // the destination's file system has none
	NoteSnapshotConflict MoveNoteKind = "snapshot-conflict" // the destination has another of that name
	NoteSnapshotMapped   MoveNoteKind = "snapshot-mapped"
	NoteSnapshotDamaged  MoveNoteKind = "snapshot-damaged" // it cannot be copied
	NoteSnapshotSplit    MoveNoteKind = "snapshot-split"   // it has other images too
	NoteSnapshotStays    MoveNoteKind = "snapshot-stays"   // on the source
	NoteSnapshotExpiry   MoveNoteKind = "snapshot-expiry"  // its schedule no longer deletes it
	NoteSnapshotSpace    MoveNoteKind = "snapshot-space"   // it is not measured, so the bytes leave it out
	NoteLeavesSchedule   MoveNoteKind = "leaves-schedule"  // a loss unless another takes over
	NoteScheduleSource   MoveNoteKind = "schedule-source"  // a schedule's source would have no image
	NoteEntersSchedule   MoveNoteKind = "enters-schedule"  // at the destination
	NoteBackupsStay      MoveNoteKind = "backups-stay"     // under the old name
	NoteLeavesReplica    MoveNoteKind = "leaves-replica"   // the other site takes it for deleted
	NoteEntersReplica    MoveNoteKind = "enters-replica"   // at the destination
	NoteFolderLimit      MoveNoteKind = "folder-limit"     // it keeps its folder's I/O limit, or gets the new folder's
	NoteToken            MoveNoteKind = "token"            // a volume's token no longer reaches the image
	NoteProxmox          MoveNoteKind = "proxmox"          // the disk is that plugin's
	NoteKubernetes       MoveNoteKind = "kubernetes"       // the disk is the CSI driver's
	NoteAttached         MoveNoteKind = "attached"         // a plugin has attached hosts to it
	NoteSpecialFile      MoveNoteKind = "special-file"     // a symbolic link, pipe or socket, which no drain moves
	NoteReplicaPoints    MoveNoteKind = "replica-points"   // on a drained volume
	NoteUnfinishedFiles  MoveNoteKind = "unfinished-files" // of an import or a move to a drained volume
)

// MoveNote is one consequence of a move, or one reason against it.
type MoveNote struct {
	Kind    MoveNoteKind `json:"kind"`
	Effect  MoveEffect   `json:"effect"`
	Subject string       `json:"subject,omitempty"` // the schedule, replica, snapshot, target, node or file
	Text    string       `json:"text"`
	Hint    string       `json:"hint,omitempty"` // what to do
}

// Blocks reports whether the note keeps a move from starting.
func (n *MoveNote) Blocks(force bool) bool {
	return n.Effect == MoveObstacle || n.Effect == MoveLoss && !force
}

// MovePlan says what a move copies and what it changes.
type MovePlan struct {
	From      string     `json:"from"`         // VOLUME/PATH
	To        string     `json:"to,omitempty"` // VOLUME/PATH; empty if a drain has no volume to choose from
	Size      int64      `json:"size"`         // bytes that a guest sees
	Bytes     int64      `json:"bytes"`        // to copy, with the snapshots; an estimate
	Room      int64      `json:"room"`         // free bytes at the destination, less its reserve and earlier moves
	Snapshots []string   `json:"snapshots"`    // that go along, the oldest first
	Notes     []MoveNote `json:"notes"`        // obstacles first, then losses

	Move *ImageMove `json:"move,omitempty"` // unless it was a dry run, or a note blocks it
}

// Blocked reports whether a note keeps the move from starting.
func (p *MovePlan) Blocked(force bool) bool {
	return slices.ContainsFunc(p.Notes, func(n MoveNote) bool { return n.Blocks(force) })
}

// MoveState says how far a move has come.
type MoveState string

// The states of a move.
const (
	MoveQueued    MoveState = "queued"
	MoveCopying   MoveState = "copying"
	MoveFinishing MoveState = "finishing" // hosts use the destination; snapshots follow, and the source goes
	MoveDone      MoveState = "done"
	MoveFailed    MoveState = "failed"   // the image is where it was, unless the move has lost it
	MoveCanceled  MoveState = "canceled" // the image is where it was
)

// Ended reports whether nothing more happens.
func (s MoveState) Ended() bool { return s == MoveDone || s == MoveFailed || s == MoveCanceled }

// ImageMove is the move of an image to another volume.
type ImageMove struct {
	ID        string    `json:"id"`   // valid at every node
	From      string    `json:"from"` // VOLUME/PATH
	To        string    `json:"to"`   // VOLUME/PATH
	State     MoveState `json:"state"`
	Node      string    `json:"node,omitempty"` // that has worked on it last
	By        string    `json:"by,omitempty"`   // who asked for it
	Since     time.Time `json:"since"`          // when it was asked for
	Ended     time.Time `json:"ended,omitzero"`
	Bandwidth int64     `json:"bandwidth,omitempty"` // bytes per second
	Done      int64     `json:"done"`                // bytes
	Total     int64     `json:"total"`               // bytes; it grows with what hosts write

	Canceled bool   `json:"canceled,omitempty"` // somebody has asked for that; State tells what came of it
	Slowed   bool   `json:"slowed,omitempty"`   // hosts write faster than it copies, and are slowed down
	Waiting  string `json:"waiting,omitempty"`  // why it does not get on
	Failure  string `json:"failure,omitempty"`
	// Lost means that the destination has gone after the swap. A file at From lacks what hosts have written since.
	Lost bool `json:"lost,omitempty"`

	HoldNS        int64    `json:"holdNs,omitempty"`        // how long the swap has paused the image's I/O
	LongestHoldNS int64    `json:"longestHoldNs,omitempty"` // also of the tries that were given up
	Warnings      []string `json:"warnings,omitempty"`
}

// DrainVolume moves all images off a volume. They keep their paths.
type DrainVolume struct {
	To []string `json:"to,omitempty"` // the volumes to choose from; default: all others
	MoveOptions
}

// DrainPlan says what becomes of everything on a volume.
type DrainPlan struct {
	Volume    string      `json:"volume"`
	Images    []MovePlan  `json:"images"`    // one that a note blocks stays
	Moving    []ImageMove `json:"moving"`    // the moves off the volume that were under way before
	Leftovers []MoveNote  `json:"leftovers"` // what else stays
	Empty     bool        `json:"empty"`     // the volume has nothing but folders
}

// MoveImage plans a move and queues it. The move goes on without the caller.
func (c *imageClient) MoveImage(ctx context.Context, r MoveImage) (MovePlan, error) {
	return call[MovePlan](ctx, &c.requestSender, http.MethodPost, "/v1/moves", r)
}

// ImageMoves lists the moves from or to a volume, or all if the name is empty, the oldest first. Those that have
// ended are listed for a while, until the next move from the same place.
func (c *imageClient) ImageMoves(ctx context.Context, volume string) ([]ImageMove, error) {
	return call[[]ImageMove](ctx, &c.requestSender, http.MethodGet, "/v1/moves?volume="+url.QueryEscape(volume), nil)
}

// ImageMove returns a move's progress or outcome.
func (c *imageClient) ImageMove(ctx context.Context, id string) (ImageMove, error) {
	return call[ImageMove](ctx, &c.requestSender, http.MethodGet, "/v1/moves/"+url.PathEscape(id), nil)
}

// CancelImageMove asks a move to stop, and does not wait. After the swap it needs force, and leaves the snapshots
// that are not copied yet on the source. For a move that has failed, it ends the problem in the status.
func (c *imageClient) CancelImageMove(ctx context.Context, id string, force bool) (ImageMove, error) {
	path := fmt.Sprintf("/v1/moves/%s?force=%t", url.PathEscape(id), force)
	return call[ImageMove](ctx, &c.requestSender, http.MethodDelete, path, nil)
}

// DrainVolume plans a move for each image of a volume, and queues those that nothing blocks.
func (c *volumeClient) DrainVolume(ctx context.Context, name string, r DrainVolume) (DrainPlan, error) {
	return call[DrainPlan](ctx, &c.requestSender, http.MethodPost, volumePath(name)+"/drain", r)
}

// CancelDrain cancels all moves off a volume that have not swapped yet, and returns them.
func (c *volumeClient) CancelDrain(ctx context.Context, name string) ([]ImageMove, error) {
	return call[[]ImageMove](ctx, &c.requestSender, http.MethodDelete, volumePath(name)+"/drain", nil)
}
