package volumeops

import (
	"context"
	"net/http"
	"time"

	"lunar/appliance/node/mirror"
	"lunar/appliance/node/peers"
)

// The calls between nodes about mirrors.
const (
	inspectDiskCall  peers.Route[string, inspectedDisk]              = "/node/v1/mirror/inspect"
	createCopyCall   peers.Route[mirror.NewCopy, mirror.CreatedCopy] = "/node/v1/mirror/format"
	useCopyCall      peers.Route[string, struct{}]                   = "/node/v1/mirror/use"
	removeCopyCall   peers.Route[copyRemoval, struct{}]              = "/node/v1/mirror/remove"
	awaitReleaseCall peers.Route[struct{}, struct{}]                 = "/node/v1/mirror/released"
)

// mirrorCallLimit bounds one of those calls. The longest zeroes a disk and formats it.
const mirrorCallLimit = 5 * time.Minute

func (svc *Service) registerMirrorRoutes(mux *http.ServeMux) {
	inspectDiskCall.Serve(svc.peers, mux, svc.inspectLocalDisk)
	createCopyCall.Serve(svc.peers, mux, svc.mirrors.CreateCopy)
	useCopyCall.Serve(svc.peers, mux, svc.useLocalCopy)
	removeCopyCall.Serve(svc.peers, mux, svc.removeCurrentCopy)
	ejectCall.Serve(svc.peers, mux, svc.serveEject)
	awaitReleaseCall.Serve(svc.peers, mux, func(ctx context.Context, none struct{}) (struct{}, error) {
		svc.mirrors.AwaitReleased(ctx)
		return none, nil
	})
}

// callOn makes a call on a node. local is its handler, for the case that the node is this node.
func callOn[In, Out any](
	ctx context.Context, svc *Service, node string, route peers.Route[In, Out],
	local func(context.Context, In) (Out, error), in In,
) (out Out, err error) {
	ctx, cancel := context.WithTimeout(ctx, mirrorCallLimit)
	defer cancel()
	if out, err = route.On(ctx, svc.peers, node, local, in); node == svc.name {
		return out, err
	}
	return out, explainPeerError(node, err)
}
