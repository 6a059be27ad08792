package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

var check = labtest.Check

// fromAfar has no socket once the token is made. fails checks an exit code and a message.
const fromAfar = `
fails() { code=$1 text=$2; shift 2; s=0; "$@" 2>err || s=$?; cat err >&2; test $s = $code; grep -q -- "$text" err; }
lunarctl token create ops --role admin --expires 90d >token 2>printed
fails 2 'not a valid lifetime' lunarctl token create x --role admin --expires 0d
fails 1 'no volume' lunarctl token create x --role admin --volume ''
SERVER=$(awk '/^Server/ {print $2}' printed) PIN=$(awk '/^Fingerprint/ {print $2}' printed)
export LUNAR_SOCKET=$PWD/none
fails 2 'needs a token' lunarctl --server $SERVER volume list
fails 2 empty lunarctl --server '' volume list
fails 3 fingerprint lunarctl --server $SERVER --token-file token volume list
fails 3 pinned lunarctl --server $SERVER --token-file token --fingerprint ${PIN//?/0} volume list
LUNAR_SERVER=$SERVER LUNAR_FINGERPRINT=$PIN LUNAR_TOKEN=$(cat token) lunarctl profile set one
test $(stat -c %a lunar/profiles/one.toml) = 600
lunarctl profile list --json | grep -F $SERVER
fails 1 'no profile' lunarctl --profile two volume list
export LUNARCTL_PROFILE=one
fails 2 'this machine' lunarctl system status
fails 2 'this machine' lunarctl cluster leave
fails 1 'not available to tokens' lunarctl token create more --role admin
fails 1 WWID lunarctl volume add $DISK --format xfs
WWID=$(sed -n 's/.*this node: "\(.*\)".*/\1/p' err)
lunarctl volume add "$WWID" --format xfs
fails 1 'already volume Volume1' lunarctl volume add "$WWID" --format xfs

qemu-img create -f qcow2 in.qcow2 20G
qemu-io -c 'write -P 1 0 3M' -c 'write -P 2 19G 3M' in.qcow2
lunarctl image import in.qcow2 Volume1/big.img
gzip -1k in.qcow2; lunarctl image import in.qcow2.gz Volume1/big.img --force
lunarctl image export Volume1/big.img out.qcow2
qemu-img compare in.qcow2 out.qcow2
head -c 5M /dev/urandom >raw
fails 1 'ended after' lunarctl image import - Volume1/piped.img --size 6M --format raw <raw
lunarctl image import - Volume1/piped.img --size 5M --format raw <raw
lunarctl image export Volume1/piped.img - | cmp - raw
lunarctl token list | grep '^ops .*127.0.0.1'
lunarctl token revoke ops
fails 1 revoked lunarctl volume list
lunarctl profile remove one
test ! -e lunar/profiles/one.toml
`

func TestLunarctl(t *testing.T) {
	ctx, l := labtest.Open(t, 5*time.Minute, "qemu-img")
	disk, err := l.Loop("disk", 512<<20)
	check(t, err)
	n, err := l.Lunard(ctx, lab.Config{Extra: fmt.Sprintf(
		"[api]\naddress = '127.0.0.1:0'\n[storage]\ndevices = [%q]\n[engine]\nbuffer_pool_mib = 32\n", disk.Path)})
	check(t, err)
	_, err = lab.Run(ctx, "env", "-C", l.Dir, "PATH="+l.Bin+":"+os.Getenv("PATH"), "XDG_CONFIG_HOME="+l.Dir,
		"LUNAR_SOCKET="+n.Socket, "DISK="+disk.Path, "bash", "-exo", "pipefail", "-c", fromAfar)
	check(t, err)
}

// versionAt calls the first of the nodes that works.
func versionAt(ctx context.Context, token api.CreatedAPIToken, nodes ...*lab.ClusterNode) error {
	r := api.Remote{Token: token.Secret, Fingerprint: token.Fingerprint}
	for _, n := range nodes {
		r.Servers = append(r.Servers, n.Address+":9443")
	}
	c, err := api.NewRemoteClient(r)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Version(ctx)
	return err
}

func TestCluster(t *testing.T) {
	ctx, l := labtest.Open(t, 10*time.Minute)
	c, err := l.Cluster(ctx, lab.ClusterConfig{
		Size: 64 << 20, Front: true, Lease: "60s", Profile: "default", Extra: "[api]\naddress = ':9443'\n",
	})
	check(t, err)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	await := func(try func() error) { t.Helper(); check(t, lab.Poll(2*time.Minute, try)) }
	// decided repeats a call that a stalled machine has kept from the database.
	decided := func(token api.CreatedAPIToken, n *lab.ClusterNode) (err error) {
		await(func() error {
			if err = versionAt(ctx, token, n); api.CodeOf(err) == api.Unavailable {
				return err
			}
			return nil
		})
		return err
	}
	create := func(name string) (token api.CreatedAPIToken) {
		token, err := n1.API.CreateAPIToken(ctx, api.CreateAPIToken{Name: name, Role: api.TokenViewer})
		check(t, err)
		return token
	}
	kept := create("kept")
	await(func() error { return cmp.Or(versionAt(ctx, kept, n2), versionAt(ctx, kept, n3)) })
	await(func() error {
		all, err := n1.API.APITokens(ctx)
		if err == nil && all[0].LastUsed.IsZero() {
			return errors.New("n1 does not show the use at another node")
		}
		return err
	})
	revoked := create("revoked")
	for _, n := range c.Nodes {
		check(t, decided(revoked, n))
	}
	check(t, n2.API.RevokeAPIToken(ctx, "revoked"))
	for _, n := range c.Nodes {
		apitest.WantRefusal(t, decided(revoked, n), api.Unauthorized, "revoked")
	}

	check(t, n3.Isolate(ctx))
	time.Sleep(time.Second) // as long as a revocation waits
	apitest.WantRefusal(t, versionAt(ctx, kept, n3), api.Unavailable, "another node")
	await(func() error { return versionAt(ctx, kept, n3, n2) })
	_, err = n3.API.CreateImage(ctx, api.CreateImage{Image: "without-quorum"})
	apitest.WantRefusal(t, err, api.Invalid)
	check(t, n3.Reconnect(ctx))
	await(func() error {
		log, err := n1.Ctl(ctx, "log", "--audit")
		if strings.Count(log, "image=without-quorum: invalid") != 1 {
			return errors.Join(err, errors.New("the audit log lacks the call: "+log))
		}
		return nil
	})
	check(t, c.Stop())
}
