package daemon

import (
	"context"
	"net/http"
	"path"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/limittest"
)

// folderCalls states, apart from the server's table, the routes that a folder's token may call. Those that name an
// image have a request with a query and a body, in which @ stands for the image's path.
var folderCalls = map[string][]string{
	"GET version, GET openapi.json, GET reasons, GET endpoint, GET token, GET cluster, GET nodes, GET networks, " +
		"GET volumes, GET volumes/*, GET forwards, GET replica-places, GET jobs, GET jobs/*, DELETE jobs/*, " +
		"GET images, GET snapshots, GET limits, GET volumes/*/attachments, " +
		"GET transfers/*/nbd, POST transfers/*/finish, DELETE transfers/*": nil,
	"GET images/*/*, DELETE images/*/*, GET images/*/*/snapshots, GET images/*/*/attachment, " +
		"DELETE images/*/*/attachment, GET downloads/*/*, PUT uploads/*/*": {"", ""},
	"PATCH images/*/*, POST images/*/*/attachment": {"", "{}"},

	"GET snapshots/*/diff, DELETE snapshots/*/*, GET limits/*, DELETE limits/*": {"?path=@", ""},

	"PUT limits/*":              {"?path=@", "{}"},
	"POST images":               {"", `{"image":"Volume1/@"}`},
	"POST transfers":            {"", `{"image":"Volume1/@","export":true}`},
	"POST snapshots":            {"", `{"images":["Volume1/@"]}`},
	"POST snapshots/*/*/revert": {"", `{"path":"@","force":true}`},
}

// folderCallOf returns the entry of folderCalls for a route.
func folderCallOf(pattern string) (request []string, allowed bool) {
	short := strings.Replace(pathParameter.ReplaceAllString(pattern, "*"), " /v1/", " ", 1)
	for routes, request := range folderCalls {
		if slices.Contains(strings.Split(routes, ", "), short) {
			return request, true
		}
	}
	return nil, false
}

// Each route refuses a folder's token, refuses it for every image outside its folder, or shows it no such image.
func TestFolderTokenOnEveryRoute(t *testing.T) {
	b, ctx := newRemoteNode(t), t.Context()
	b.start()
	must(t, errorOf(b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Format: "xfs"})))
	for _, image := range []string{"own/a", "own2/hidden"} {
		b.createImages(image)
		r := api.CreateSnapshot{Images: []string{"Volume1/" + image}, Name: path.Base(image)}
		must(t, errorOf(b.client.CreateSnapshot(ctx, r)))
	}
	c := b.newCaller(api.CreateAPIToken{
		Name: "host", Role: api.TokenAdmin, Volumes: []string{"Volume1"}, Folders: []string{"own/"},
	})
	for _, name := range []string{"Volume1/own/a", "Volume1/own2/hidden"} {
		must(t, errorOf(b.client.SetImageLimit(ctx, name, api.SetImageLimit{IOLimit: api.IOLimit{IOPS: 5000}})))
		host := api.AttachedHost{Initiator: iqn}
		must(t, errorOf(b.client.AttachImage(ctx, name, api.AttachImage{AttachedHost: host})))
	}
	export := api.Transfer{Image: "Volume1/own2/hidden", Export: true}
	must(t, errorOf(b.client.Transfer(ctx, export, func(_ context.Context, p api.TransferPoint) error {
		for pattern := range expectedCallers(t) {
			checkFolderRoute(c, pattern, p.ID)
		}
		return nil
	})))
	for _, list := range strings.Fields("images snapshots limits volumes/Volume1/attachments") {
		c.want("200 .*own/a", "GET /v1/"+list, "")
	}
	c.want("403", "POST /v1/images", `{"image":"Volume1/own/b","from":"Volume1/own2/hidden"}`)
	c.want("200", "POST /v1/images", `{"image":"Volume1/own/sub/b","from":"Volume1/own/a@a"}`)
	c.want("403", "PATCH /v1/images/Volume1/own%2Fsub%2Fb", `{"name":"Volume1/own2/b"}`)
	c.want("403", "POST /v1/snapshots", `{"images":["Volume1/own/a","Volume1/own2/hidden"]}`)
	must(t, errorOf(c.SetImageLimit(ctx, "Volume1/own/sub/", api.SetImageLimit{IOLimit: api.IOLimit{IOPS: 5000}})))
	must(t, errorOf(c.Transfer(ctx, api.Transfer{Image: "Volume1/own/a@a", Export: true},
		func(context.Context, api.TransferPoint) error { return nil })))
	must(t, c.DeleteSnapshot(ctx, "Volume1/own/a@a", true))
	must(t, c.DeleteImage(ctx, "Volume1/own/sub/b", true))

	r := api.CreateAPIToken{Name: "bad", Role: api.TokenViewer, Folders: []string{"own"}}
	apitest.WantRefusal(t, errorOf(b.client.CreateAPIToken(ctx, r)), api.Invalid, "--volume")
	for _, folder := range []string{"", "/", "/own", "..", "a//b", "a@b"} {
		r.Volumes, r.Folders = []string{"Volume1"}, []string{folder}
		apitest.WantRefusal(t, errorOf(b.client.CreateAPIToken(ctx, r)), api.Invalid, "not a valid folder")
	}
}

func TestLimitsOfATokensFolders(t *testing.T) {
	b := newLimitNode(t)
	create := func(count, length int) error {
		return errorOf(b.client.CreateAPIToken(t.Context(), api.CreateAPIToken{
			Name: "a", Role: api.TokenViewer, Volumes: []string{"Volume1"}, Replace: true,
			Folders: limittest.Names("f", count, length),
		}))
	}
	limittest.Max(t, 16, "at most 16 folders", func(n int) error { return create(n, 255) })
	limittest.Max(t, 255, "not a valid folder", func(n int) error { return create(1, n) })
}

func checkFolderRoute(c *remoteCaller, pattern, foreignTransfer string) {
	request, allowed := folderCallOf(pattern)
	if request == nil {
		if strings.Contains(pattern, "/transfers/{id}") {
			c.want("403", strings.Replace(pattern, "{id}", foreignTransfer, 1), "")
		}
		status, text := c.tryRoute(pattern, "Volume1")
		if (status != http.StatusForbidden) != allowed || strings.Contains(text, "hidden") {
			c.t.Errorf("%s: %d %.2000s", pattern, status, text)
		}
		return
	}
	send := func(want, at string) {
		escaped := strings.ReplaceAll(at, "/", "%2F")
		call := strings.NewReplacer("{volume}", "Volume1", "{path}", escaped, "{name}", "s", "@", escaped)
		c.want(want, call.Replace(pattern+request[0]), strings.ReplaceAll(request[1], "@", at))
	}
	send("(20.|40[049]) ", "own/missing")
	for _, at := range []string{"own2/hidden", "own/../own2/hidden", "own", "hidden"} {
		send("403 .*not valid for", at)
	}
	if !strings.Contains(pattern, "{path}") {
		send("403 .*not valid for", "")
	}
}
