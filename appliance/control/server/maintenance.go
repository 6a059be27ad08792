package server

import (
	"io"
	"mime"
	"net/http"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/machines"
	"lunar/appliance/service/rollout"
)

func maintenanceRoutes(d *machines.Diagnostics, u *rollout.Service) []Route {
	return []Route{
		value1("GET /v1/nodes/{node}/machine", d.Machine, nodeArg).token(viewer).console(api.WebReadOnly),
		supportBundle("GET /v1/support-bundle", d).token(admin).console(api.WebAdmin).audited(),
		action2("POST /v1/nodes/{node}/reboot", u.RebootNode, nodeArg, forceArg).token(admin).console(api.WebAdmin),
		value0("GET /v1/cluster/update", u.ClusterUpdate).token(viewer).console(api.WebReadOnly),
		value2("PUT /v1/cluster/update", u.StartUpdate, updateOptions(), rawBody).
			token(admin).tokenOptions(signedOnly).console(api.WebAdmin).consoleOptions(signedOnly),
		value0("POST /v1/cluster/update/cancel", u.CancelUpdate).token(admin).console(api.WebAdmin),
		value0("POST /v1/cluster/update/resume", u.ResumeUpdate).token(admin).console(api.WebAdmin),
	}
}

const allowUnsigned = "allow-unsigned"

// wantsUnsigned reads only the URL. FormValue would also read a body, which signedOnly does not see.
func wantsUnsigned(r *http.Request) bool { return r.URL.Query().Get(allowUnsigned) == "true" }

func updateOptions() argument[api.UpdateOptions] {
	dryRun := input[string](InQuery, "dry-run")
	return newArgument(func(x *routeCall) (api.UpdateOptions, error) {
		force, err := forceArg.parse(x)
		return api.UpdateOptions{
			Force: force, AllowUnsigned: wantsUnsigned(x.r), DryRun: x.r.URL.Query().Has(dryRun.Name),
		}, err
	}, slices.Concat(forceArg.inputs, []Input{input[bool](InQuery, allowUnsigned), dryRun})...)
}

// signedOnly leaves unsigned bundles to root, because an update runs as root on every node.
func signedOnly(c *checkedRequest) error {
	if wantsUnsigned(c.r) {
		return api.Errorf(api.Forbidden, "tokens and console users can only install signed bundles").
			WithHint("run lunarctl as root on a node").WithReason(api.NeedsRoot)
	}
	return nil
}

func supportBundle(pattern string, d *machines.Diagnostics) Route {
	node := queryValue("node")
	return newRoute(pattern, Response{MediaType: mediaBinary}, node.inputs, func(x *routeCall) error {
		return d.SupportBundle(x.r.Context(), node.read(x), func(name string) io.Writer {
			h := x.w.Header()
			h.Set("Content-Type", mediaBinary)
			h.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
			x.w.WriteHeader(http.StatusOK)
			_ = http.NewResponseController(x.w).Flush() // a browser shows the download while the nodes collect
			return x.w
		})
	})
}
