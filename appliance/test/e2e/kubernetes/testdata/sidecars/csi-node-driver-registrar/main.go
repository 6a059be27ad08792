// Command csi-node-driver-registrar stands in for the sidecar of that name, whose releases are no Go modules.
// It tells kubelet a driver's name and socket, and ends if kubelet refuses them, so that it is started again.
package main

import (
	"context"
	"flag"
	"log"
	"net"
	"os"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	kubelet "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

type kubeletRegistration struct {
	kubelet.UnimplementedRegistrationServer
	info *kubelet.PluginInfo
}

func (r *kubeletRegistration) GetInfo(context.Context, *kubelet.InfoRequest) (*kubelet.PluginInfo, error) {
	return r.info, nil
}

func (*kubeletRegistration) NotifyRegistrationStatus(_ context.Context, s *kubelet.RegistrationStatus) (
	*kubelet.RegistrationStatusResponse, error,
) {
	if !s.GetPluginRegistered() {
		log.Fatal("kubelet refuses the driver: ", s.GetError())
	}
	return &kubelet.RegistrationStatusResponse{}, nil
}

func main() { log.Fatal(run()) }

func run() error {
	address := flag.String("csi-address", "", "the driver's socket")
	endpoint := flag.String("kubelet-registration-path", "", "that socket's path for kubelet")
	flag.Parse()
	driver, err := grpc.NewClient("unix://"+*address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	plugin, err := csi.NewIdentityClient(driver).GetPluginInfo(context.Background(), &csi.GetPluginInfoRequest{},
		grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	socket := "/registration/" + plugin.GetName() + "-reg.sock"
	_ = os.Remove(socket)
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	server := grpc.NewServer()
	kubelet.RegisterRegistrationServer(server, &kubeletRegistration{info: &kubelet.PluginInfo{
		Type: kubelet.CSIPlugin, Name: plugin.GetName(), Endpoint: *endpoint, SupportedVersions: []string{"1.0.0"},
	}})
	return server.Serve(listener)
}
