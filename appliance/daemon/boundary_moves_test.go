package daemon

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

func TestLimitOfMovedKubernetesVolumes(t *testing.T) {
	limittest.Long(t)
	b := newMovingNode(t)
	volumes := b.daemon.parts.volumes.All()
	for _, name := range limittest.Names("stored", records.MaxForwards-1, 16) {
		op, err := store.PutOp(store.ForwardKeys+name, records.Forward{
			ImagePlace: records.ImagePlace{VolumeID: volumes[1].ID, Path: name},
			Former:     []records.FormerVolume{{ID: volumes[0].ID, Name: volumes[0].Name()}},
		})
		must(t, err)
		must(t, errorOf(b.daemon.db.Manager.KV.Commit(t.Context(), nil, op)))
	}
	move := func(image, to string) error {
		defer b.awaitMovesEnded()
		order := api.MoveImage{Image: image, To: to, MoveOptions: api.MoveOptions{Kubernetes: true}}
		return errorOf(b.client.MoveImage(t.Context(), order))
	}
	names := b.createNamedImages([]string{"Volume1/k8s/pvc-1.img", "Volume1/k8s/pvc-2.img"})
	limittest.Fill(t, 1, "16384 Kubernetes volumes have moved", func(i int) error { return move(names[i], "Volume2") })
	must(t, move("Volume2/k8s/pvc-1.img", "Volume1")) // a second move of a volume does not count
}

func TestLimitOfAMovingImagesTargets(t *testing.T) {
	limittest.Long(t)
	b, ctx := newMovingNode(t), t.Context()
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 4k"))
	targets := limittest.Names(iqnPrefix, records.MaxMovedTargets, 40) // the node's first target maps the image too
	mapIn := func(target, image string) {
		must(t, errorOf(b.client.CreateTargetFor(ctx, target, api.AllInitiators)))
		must(t, errorOf(b.client.Map(ctx, target, api.Map{Image: image, Share: true})))
	}
	for _, target := range targets[1:] {
		mapIn(target, "Volume1/disk.img")
	}
	must(t, errorOf(b.client.MoveImage(ctx, api.MoveImage{Image: "Volume1/disk.img", To: "Volume2"})))
	b.awaitMovesEnded()
	must(t, qemuIO(t, b.portal(), "", "read -P 7 0 4k"))
	for _, target := range targets[1:] {
		b.checkSector(target, 0)
	}
	mapIn(targets[0], "Volume2/disk.img")
	_, err := b.client.MoveImage(ctx, api.MoveImage{Image: "Volume2/disk.img", To: "Volume1"})
	limittest.Refused(t, err, "101 targets")
}

// The end of a real move makes the database forget the oldest finished move and the oldest failed move.
func TestLimitOfRememberedMoves(t *testing.T) {
	limittest.Long(t)
	b, ctx := newMovingNode(t), t.Context()
	moves, volumes := b.daemon.db.MoveStore(), b.daemon.parts.volumes.All()
	for _, slow := range []string{"Volume1/slow1", "Volume1/slow2"} { // they keep the stored moves from starting
		must(t, errorOf(b.client.CreateImage(ctx, api.CreateImage{Image: slow, Size: 140 << 20, Thick: true})))
		order := api.MoveImage{Image: slow, To: "Volume2", MoveOptions: api.MoveOptions{Bandwidth: api.MinLimitBandwidth}}
		must(t, errorOf(b.client.MoveImage(ctx, order)))
	}
	for state, count := range map[records.MoveState]int{records.MoveDone: 256, records.MoveFailed: 257} {
		for i := range count {
			path := fmt.Sprintf("%s%d", state, i)
			m, err := moves.Add(ctx, records.Move{
				From: records.ImagePlace{VolumeID: volumes[0].ID, Path: path},
				To:   records.ImagePlace{VolumeID: volumes[1].ID, Path: path},
			})
			must(t, err)
			must(t, errorOf(moves.Update(ctx, &m, func(m *records.Move) error {
				m.State = state
				m.Ended = time.Now()
				return nil
			})))
		}
	}
	b.createNamedImages([]string{"Volume2/last"})
	must(t, errorOf(b.client.MoveImage(ctx, api.MoveImage{Image: "Volume2/last", To: "Volume1"})))
	eventually.True(t, "only the two oldest moves are forgotten", func() bool {
		all, err := moves.List(ctx)
		must(t, err)
		ended := slices.DeleteFunc(all, func(m records.Move) bool { return !m.State.Ended() })
		isOldest := func(m records.Move) bool { return m.From.Path == string(m.State)+"0" }
		return len(ended) == 2*records.MaxEndedMoves && !slices.ContainsFunc(ended, isOldest)
	})
}
