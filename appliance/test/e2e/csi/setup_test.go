package csi

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	pool      = lab.ClusterVolume
	mib       = 1 << 20
	waitLimit = 3 * time.Minute

	oneNode   = csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER
	manyNodes = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
)

// testSite is Lunar and the driver's controller.
type testSite struct {
	csi.ControllerClient
	t   *testing.T
	ctx context.Context
	lab *lab.Lab
	api *api.Client // on the socket

	program, servers, fingerprint string
	flags                         []string // further ones for the driver
	folders                       []string // of its token; none: the whole volume
	driver                        *lab.Process
	conn                          *grpc.ClientConn // to the driver
	lunard                        *lab.Lunard      // nil in a cluster
}

func openSite(t *testing.T, limit time.Duration) *testSite {
	s := &testSite{t: t}
	s.ctx, s.lab = labtest.Open(t, limit, "qemu-io", "iscsi-inq", "mkfs.xfs")
	s.program = filepath.Join(s.lab.Bin, "lunar-csi")
	if _, err := os.Stat(s.program); err != nil {
		s.ok(lab.Run(s.ctx, "go", "build", "-o", s.program, "lunar/integrations/csi/cmd/lunar-csi"))
	}
	return s
}

// newSite starts one lunard with a volume, and the driver.
func newSite(t *testing.T) *testSite {
	s := openSite(t, 10*time.Minute)
	s.serve("")
	return s
}

// serve is the work of newSite, with the lunard of a folder if bin is not empty.
func (s *testSite) serve(bin string) {
	disk, err := s.lab.Loop("disk", 320*mib)
	s.must(err)
	s.servers = labtest.FreeAddress(s.t)
	extra := fmt.Sprintf("[api]\naddress = %q\nrate_limit = 100000\n[engine]\nrings = 1\nbuffer_pool_mib = 32\n", s.servers)
	if bin == "" {
		extra += fmt.Sprintf("[replication]\naddress = %q\n", labtest.FreeAddress(s.t))
	}
	s.lunard, err = s.lab.Lunard(s.ctx, lab.Config{Bin: bin, Extra: extra})
	s.must(err)
	s.api = api.NewClient(s.lunard.Socket)
	s.ok(s.api.AddVolume(s.ctx, api.AddVolume{Device: disk.Path, Name: pool, Format: "xfs"}))
	s.connect()
}

// connect starts the driver with a new token, and waits until it reaches Lunar.
func (s *testSite) connect() {
	s.replaceToken(api.TokenOperator)
	s.restartDriver()
	s.must(lab.Poll(waitLimit, func() error { return errorOf(s.ListVolumes(s.ctx, &csi.ListVolumesRequest{})) }))
}

func (s *testSite) replaceToken(role string) {
	token, err := s.api.CreateAPIToken(s.ctx, api.CreateAPIToken{
		Name: "csi", Role: role, Volumes: []string{pool}, Folders: s.folders, Replace: true,
	})
	s.must(err)
	s.fingerprint = token.Fingerprint
	s.must(os.WriteFile(s.lab.Path("token"), []byte("\ufeff"+token.Secret+"\r\n"), 0o600))
}

func (s *testSite) endpoint() string { return "unix://" + s.lab.Path("csi.sock") }

// restartDriver runs the node service too, for csi-sanity's NodeGetInfo. Its root has no tools.
func (s *testSite) restartDriver() {
	if s.driver != nil {
		s.driver.Kill()
	}
	var err error
	s.driver, err = s.lab.Start(append([]string{
		s.program, "--endpoint", s.endpoint(), "--servers", s.servers, "--fingerprint", s.fingerprint,
		"--token-file", s.lab.Path("token"), "--node", "lab",
		"--state-dir", s.lab.Path("records"), "--host-root", s.lab.Dir,
	}, s.flags...)...)
	s.must(err)
	s.conn = s.dial(s.endpoint())
	s.ControllerClient = csi.NewControllerClient(s.conn)
}

// dial returns a connection whose calls wait for the driver to listen.
func (s *testSite) dial(endpoint string) *grpc.ClientConn {
	retry := backoff.Config{BaseDelay: 10 * time.Millisecond, Multiplier: 3, MaxDelay: time.Second}
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: waitLimit}))
	s.must(err)
	context.AfterFunc(s.ctx, func() { conn.Close() }) // s.t may be a part of the test
	return conn
}

func errorOf(_ any, err error) error { return err }

func (s *testSite) must(err error) { s.t.Helper(); labtest.Check(s.t, err) }

func (s *testSite) ok(_ any, err error) { s.t.Helper(); s.must(err) }

func (s *testSite) refused(err error, code codes.Code, text string) {
	s.t.Helper()
	if status.Code(err) != code || !strings.Contains(err.Error(), text) {
		s.t.Errorf("got %v, want %v with %q", err, code, text)
	}
}

// testVolume makes the calls that Kubernetes makes for a claim.
type testVolume struct {
	s          *testSite
	name, id   string
	size       int64
	source     *csi.VolumeContentSource
	parameters map[string]string
	capability *csi.VolumeCapability
	published  map[string]string // the last publish context
	snapshotID string
}

// volume describes a volume without creating it. An empty fsType means a block volume.
func (s *testSite) volume(name, fsType string, size int64) *testVolume {
	v := &testVolume{s: s, name: name, size: size}
	v.setType(fsType)
	return v
}

func (v *testVolume) setType(fsType string) {
	v.capability = &csi.VolumeCapability{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: oneNode},
		AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
	}
	if fsType != "" {
		v.capability.AccessType = &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: fsType}}
	}
}

// clone describes a volume of twice the size, made from v's snapshot if it has one, or else from v.
func (v *testVolume) clone(name string) *testVolume {
	c := v.s.volume(name, v.capability.GetMount().GetFsType(), 2*v.size)
	c.source = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: v.id}}}
	if v.snapshotID != "" {
		c.source.Type = &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: v.snapshotID}}
	}
	return c
}

func (v *testVolume) capacity() *csi.CapacityRange {
	return &csi.CapacityRange{RequiredBytes: v.size, LimitBytes: v.size}
}

func (v *testVolume) create() error {
	r, err := v.s.CreateVolume(v.s.ctx, &csi.CreateVolumeRequest{Name: v.name, CapacityRange: v.capacity(),
		VolumeCapabilities: []*csi.VolumeCapability{v.capability}, VolumeContentSource: v.source, Parameters: v.parameters})
	if err == nil {
		v.id = r.GetVolume().GetVolumeId()
	}
	return err
}

func (v *testVolume) delete() error {
	return errorOf(v.s.DeleteVolume(v.s.ctx, &csi.DeleteVolumeRequest{VolumeId: v.id}))
}

func (v *testVolume) expand() error {
	return errorOf(v.s.ControllerExpandVolume(v.s.ctx, &csi.ControllerExpandVolumeRequest{VolumeId: v.id, CapacityRange: v.capacity()}))
}

func (v *testVolume) attach(node string) error {
	r, err := v.s.ControllerPublishVolume(v.s.ctx,
		&csi.ControllerPublishVolumeRequest{VolumeId: v.id, NodeId: "node/" + node, VolumeCapability: v.capability})
	if err == nil {
		v.published = r.GetPublishContext()
	}
	return err
}

func (v *testVolume) detach(node string) error {
	return errorOf(v.s.ControllerUnpublishVolume(v.s.ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: v.id, NodeId: "node/" + node}))
}

func (v *testVolume) snapshot() error {
	r, err := v.s.CreateSnapshot(v.s.ctx, &csi.CreateSnapshotRequest{SourceVolumeId: v.id, Name: v.name})
	v.snapshotID = r.GetSnapshot().GetSnapshotId()
	return err
}

func (v *testVolume) deleteSnapshot() error {
	return errorOf(v.s.DeleteSnapshot(v.s.ctx, &csi.DeleteSnapshotRequest{SnapshotId: v.snapshotID}))
}

func (v *testVolume) checkSize(want int64) {
	v.s.t.Helper()
	if image, err := v.s.api.Image(v.s.ctx, v.id); err != nil || image.Size != want {
		v.s.t.Errorf("%s has %d bytes, want %d: %v", v.id, image.Size, want, err)
	}
}

// qemuIO runs commands as the node that got a publish context.
func (s *testSite) qemuIO(published map[string]string, commands ...string) error {
	portal, _, _ := strings.Cut(published["portals"], ",")
	argv := []string{"qemu-io"}
	for _, command := range commands {
		argv = append(argv, "-c", command)
	}
	return errorOf(lab.Run(s.ctx, append(argv, "--image-opts", fmt.Sprintf(
		"driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%s,initiator-name=%s",
		portal, published["target"], published["lun"], published["initiator"]))...))
}

// checkEmpty fails if Lunar has an image, a snapshot or a target.
func (s *testSite) checkEmpty() {
	s.t.Helper()
	images, err := s.api.Images(s.ctx, pool)
	s.must(err)
	snapshots, err := s.api.Snapshots(s.ctx, pool)
	s.must(err)
	attachments, err := s.api.Attachments(s.ctx, pool)
	s.must(err)
	if len(images)+len(snapshots)+len(attachments) > 0 {
		s.t.Errorf("left behind: %v %v %v", images, snapshots, attachments)
	}
}
