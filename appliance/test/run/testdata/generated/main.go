// Command generated manages a node for `make suite NAME=api`. It knows Lunar only by a client that
// oapi-codegen generates from the description, and is a module of its own to keep it so.
//
//	lunarctl token create NAME --role admin --json | generated publish|eject|add-again DEVICE TARGET
package main

//go:generate go tool validate ../../../../control/openapi/openapi.json
//go:generate go tool oapi-codegen -generate types,client -package main -o client.gen.go ../../../../control/openapi/openapi.json

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"log"
	"net/http"
	"os"
	"slices"
	"time"
)

const (
	volume = "Volume1"
	image  = volume + "/disk.img"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: generated STEP DEVICE TARGET")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	c, device, target := connect(), os.Args[2], os.Args[3]
	switch os.Args[1] {
	case "publish":
		addVolume(ctx, c, device, new("xfs"))
		once := &CreateImageParams{IdempotencyKey: new(rand.Text())}
		for range 2 { // without the key, the repeat would be refused
			must(c.CreateImageWithResponse(ctx, once, CreateImage{Image: image, Size: new(int64(1 << 30))}))
		}
		must(c.CreateTargetWithResponse(ctx, nil, CreateTarget{Name: target, Allow: &[]string{"all"}}))
		must(c.MapLUNWithResponse(ctx, target, nil, Map{Image: image}))
	case "eject":
		must(c.UnmapLUNWithResponse(ctx, target, 0, nil))
		must(c.EjectVolumeWithResponse(ctx, volume, nil))
	case "add-again":
		addVolume(ctx, c, device, nil)
		must(c.MapLUNWithResponse(ctx, target, nil, Map{Image: image}))
	default:
		log.Fatalf("%q is no step", os.Args[1])
	}
}

// connect returns a client for the token on standard input.
func connect() *ClientWithResponses {
	var token CreatedAPIToken
	if err := json.NewDecoder(os.Stdin).Decode(&token); err != nil || token.Server == nil {
		log.Fatal("no token with a server: ", err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(*token.Certificate))
	c, err := NewClientWithResponses(*token.Server,
		WithHTTPClient(&http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}),
		WithRequestEditorFn(func(_ context.Context, r *http.Request) error {
			r.Header.Set("Authorization", "Bearer "+token.Secret)
			return nil
		}))
	if err != nil {
		log.Fatal(err)
	}
	return c
}

// addVolume adds the volume as a job. A repeat of the request then gets its typed result.
func addVolume(ctx context.Context, c *ClientWithResponses, device string, format *string) {
	disks := *must(c.ListDisksWithResponse(ctx, nil)).JSON200
	i := slices.IndexFunc(disks, func(d Disk) bool { return d.Path == device && d.Wwid != nil })
	if i < 0 {
		log.Fatalf("the node has no disk %s", device)
	}
	headers := &AddVolumeParams{Prefer: new("respond-async"), IdempotencyKey: new(rand.Text())}
	request := AddVolume{Device: *disks[i].Wwid, Name: new(volume), Format: format}
	job := must(c.AddVolumeWithResponse(ctx, headers, request)).JSON202
	for *job.State == "running" {
		time.Sleep(100 * time.Millisecond)
		job = must(c.GetJobWithResponse(ctx, *job.Id)).JSON200
	}
	headers.Prefer = nil
	if v := must(c.AddVolumeWithResponse(ctx, headers, request)).JSON200; v.Name != volume {
		log.Fatalf("the volume is named %q", v.Name)
	}
}

type anyResponse interface {
	StatusCode() int
	GetBody() []byte
}

// must ends the program unless a call has succeeded.
func must[R anyResponse](response R, err error) R {
	if err != nil {
		log.Fatal(err)
	}
	if response.StatusCode() >= http.StatusBadRequest {
		log.Fatalf("%T: %s", response, response.GetBody())
	}
	return response
}
