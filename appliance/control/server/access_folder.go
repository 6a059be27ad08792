package server

import (
	"context"

	"lunar/appliance/api"
)

// folderRule confines a folder's token on one route. The route's rule for a volume's token applies too.
type folderRule struct {
	scope  requestCheck
	filter resultFilter
}

var (
	// asForVolume suits a route that names no image, or whose rule for a volume's token uses CoversObject throughout.
	asForVolume  = folderRule{unchecked, unfiltered}
	imageInPath  = folderRule{pathInFolder, unfiltered}
	imageInQuery = folderRule{queryInFolder, unfiltered}
)

// folderRules has the routes that a folder's token may call. It is refused on all others.
var folderRules = map[string]folderRule{
	"GET /v1/version":          asForVolume,
	"GET /v1/openapi.json":     asForVolume,
	"GET /v1/reasons":          asForVolume,
	"GET /v1/endpoint":         asForVolume,
	"GET /v1/token":            asForVolume,
	"GET /v1/cluster":          asForVolume,
	"GET /v1/nodes":            asForVolume,
	"GET /v1/networks":         asForVolume,
	"GET /v1/volumes":          asForVolume,
	"GET /v1/volumes/{volume}": asForVolume,
	"GET /v1/forwards":         asForVolume,
	"GET /v1/replica-places":   asForVolume,
	"GET /v1/jobs":             asForVolume,
	"GET /v1/jobs/{id}":        asForVolume,
	"DELETE /v1/jobs/{id}":     asForVolume,

	"GET /v1/images":                    folderList(func(i *api.Image) string { return i.Name() }),
	"POST /v1/images":                   asForVolume,
	"GET /v1/images/{volume}/{path}":    imageInPath,
	"PATCH /v1/images/{volume}/{path}":  imageInPath,
	"DELETE /v1/images/{volume}/{path}": imageInPath,

	"GET /v1/volumes/{volume}/attachments":         folderList(func(a *api.Attachment) string { return a.Image }),
	"GET /v1/images/{volume}/{path}/attachment":    imageInPath,
	"POST /v1/images/{volume}/{path}/attachment":   imageInPath,
	"DELETE /v1/images/{volume}/{path}/attachment": imageInPath,

	"GET /v1/snapshots":                         folderList(func(s *api.Snapshot) string { return s.FullName() }),
	"POST /v1/snapshots":                        asForVolume,
	"GET /v1/images/{volume}/{path}/snapshots":  imageInPath,
	"GET /v1/snapshots/{volume}/diff":           imageInQuery,
	"DELETE /v1/snapshots/{volume}/{name}":      imageInQuery,
	"POST /v1/snapshots/{volume}/{name}/revert": {withBody(revertInFolder), unfiltered},

	"POST /v1/transfers":                asForVolume,
	"GET /v1/transfers/{id}/nbd":        asForVolume,
	"POST /v1/transfers/{id}/finish":    asForVolume,
	"DELETE /v1/transfers/{id}":         asForVolume,
	"PUT /v1/uploads/{volume}/{path}":   imageInPath,
	"GET /v1/downloads/{volume}/{path}": imageInPath,

	"GET /v1/limits":             folderList((*api.ImageLimit).Name),
	"GET /v1/limits/{volume}":    imageInQuery,
	"PUT /v1/limits/{volume}":    imageInQuery,
	"DELETE /v1/limits/{volume}": imageInQuery,
}

// folderList is the rule of a list. It keeps the items whose VOLUME/PATH lies in the token's folders.
func folderList[T any](nameOf func(*T) string) folderRule {
	visible := func(ctx context.Context, item *T) bool { return api.TokenOf(ctx).CoversObject(nameOf(item)) }
	return folderRule{unchecked, listFilter(visible)}
}

// checkFolder refuses a request of a folder's token, unless the route has a rule that the request satisfies.
func (c *checkedRequest) checkFolder() error {
	rule, listed := folderRules[c.r.Pattern]
	if !listed {
		return api.Errorf(api.Forbidden, "token %s is restricted to specific folders, and may not call %s",
			c.token.Name, c.r.Pattern).WithHint("use a token that was created without --folder")
	}
	return rule.scope(c)
}

// checkPath checks a path on the request's volume. The empty path, which means the whole volume, is refused.
func (c *checkedRequest) checkPath(path string) error {
	return c.checkObjects(c.r.PathValue("volume") + "/" + path)
}

func pathInFolder(c *checkedRequest) error { return c.checkPath(c.r.PathValue("path")) }

func queryInFolder(c *checkedRequest) error { return c.checkPath(c.r.URL.Query().Get("path")) }

func revertInFolder(c *checkedRequest, r api.RevertImage) error { return c.checkPath(r.Path) }
