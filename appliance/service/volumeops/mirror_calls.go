package volumeops

import (
	"context"
	"net/http"
	"time"

	"lunar/appliance/node/mirror"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
)

// The calls between nodes about mirrors.
var (
	inspectDiskCall  = peers.Route[string, inspectedDisk]{Path: "/node/v1/mirror/inspect"}
	createCopyCall   = peers.Route[mirror.NewCopy, mirror.CreatedCopy]{Path: "/node/v1/mirror/format"}
	useCopyCall      = peers.Route[string, struct{}]{Path: "/node/v1/mirror/use"}
	removeCopyCall   = peers.Route[copyRemoval, struct{}]{Path: "/node/v1/mirror/remove"}
	awaitReleaseCall = peers.Route[struct{}, struct{}]{
		Path: "/node/v1/mirror/released", Timeout: volumes.CoordinatorLimit,
	}
)

// mirrorCallLimit bounds one of those calls. The longest zeroes a disk and formats it.
const mirrorCallLimit = 5 * time.Minute

func (svc *Service) registerMirrorRoutes(mux *http.ServeMux) {
	inspectDiskCall.Serve(svc.deps.Peers, mux, svc.inspectLocalDisk)
	createCopyCall.Serve(svc.deps.Peers, mux, svc.deps.Mirrors.CreateCopy)
	useCopyCall.Serve(svc.deps.Peers, mux, svc.useLocalCopy)
	removeCopyCall.Serve(svc.deps.Peers, mux, svc.removeCurrentCopy)
	ejectCall.Serve(svc.deps.Peers, mux, svc.serveEject)
	awaitReleaseCall.Serve(svc.deps.Peers, mux, func(ctx context.Context, none struct{}) (struct{}, error) {
		svc.deps.Mirrors.AwaitReleased(ctx)
		return none, nil
	})
}

// callOn makes one of those calls.
func callOn[In, Out any](
	ctx context.Context, svc *Service, node string, route peers.Route[In, Out], in In,
) (Out, error) {
	ctx, cancel := context.WithTimeout(ctx, mirrorCallLimit)
	defer cancel()
	out, err := route.On(ctx, svc.deps.Peers, node, in)
	return out, explainPeerError(err)
}
