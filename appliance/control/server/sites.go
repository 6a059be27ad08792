package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/site"
)

// siteRoutes lets no token pair: the site would outlast the token's revocation.
func siteRoutes(b *site.Service) []Route {
	return []Route{
		value0("GET /v1/sites", b.Sites).token(viewer).console(api.WebReadOnly),
		value1("GET /v1/sites/{name}", b.Site, nameArg).token(viewer).console(api.WebReadOnly),
		value1("POST /v1/site-tokens", b.CreateSiteToken, body[api.CreateSiteToken]()).
			socketOnly().console(api.WebAdmin).reauthenticated(),
		value1("POST /v1/sites", b.PairSite, body[api.PairSite]()).socketOnly().console(api.WebAdmin).reauthenticated(),
		value2("PATCH /v1/sites/{name}", b.ChangeSite, nameArg, body[api.ChangeSite]()).
			token(admin).console(api.WebAdmin).reauthenticated(),
		action2("DELETE /v1/sites/{name}", b.RemoveSite, nameArg, forceArg).token(admin).console(api.WebAdmin),
	}
}
