package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
)

func (c imageCommands) recoveredCommand() *cobra.Command {
	return &cobra.Command{
		Use: "recovered [VOLUME]", Short: "List the images that a repair has moved to lost+found",
		Args: cobra.MaximumNArgs(1), DisableFlagsInUseLine: true,
		RunE:              c.withClient(c.listRecovered),
		Example:           "lunarctl image recovered Volume1",
		ValidArgsFunction: c.completeArguments(c.volumeNames),
	}
}

func (c imageCommands) listRecovered(ctx context.Context, args []string) error {
	all, err := c.client.RecoveredImages(ctx, strings.Join(args, ""))
	if err != nil {
		return err
	}
	return printList(c.cli, all, "IMAGE SIZE ALLOCATED ORIGIN MAPPED", func(r *api.RecoveredImage) []string {
		if r.Obstacle != "" {
			c.notice("%s needs a new path: %s", r.Name(), r.Obstacle)
		}
		origin := ""
		if r.Origin != "" {
			origin = r.Volume + "/" + r.Origin
		}
		return []string{r.Name(), api.RoundSize(r.Size), api.RoundSize(r.Allocated), origin, mappingsCell(r.Mapped)}
	})
}

// noteRecovered tells of the images that a list lacks because they are in lost+found.
func (c imageCommands) noteRecovered(ctx context.Context, volume string) {
	if c.json {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, spaceLimit)
	defer cancel()
	if all, _ := c.client.RecoveredImages(ctx, volume); len(all) > 0 { // Until 0.10: a node of 0.8 lacks the route
		c.notice("a repair has moved %s to lost+found: lunarctl image recovered", words.Count(len(all), "image"))
	}
}

func (c imageCommands) recoverCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "recover VOLUME[/lost+found/NAME [VOLUME/PATH]]",
		Short: "Put images back that a repair has moved to lost+found",
		Long: `Put the recovered images of a volume, or only one, back at their former paths. They keep their
snapshots and identities, and their LUNs work again. No file is ever replaced.

If an image's former path is unknown or taken, give it a path with the second argument.`,
		Args: cobra.RangeArgs(1, 2), DisableFlagsInUseLine: true,
		RunE: c.withClient(c.recover),
		Example: "lunarctl image recover Volume1\n" +
			"lunarctl image recover Volume1/lost+found/1043 Volume1/vm1.img",
		ValidArgsFunction: c.completeArguments(c.volumeNames, c.sameVolumePrefix),
	}
}

func (c imageCommands) recover(ctx context.Context, args []string) error {
	scope := parseListScope(args[:1])
	if len(args) == 2 {
		if !strings.HasPrefix(scope.path, "lost+found/") {
			return usagef("a new path needs one image in lost+found; see: lunarctl image recovered")
		}
		return c.rename(ctx, args)
	}
	done, err := c.client.RecoverImages(ctx, scope.volume, api.RecoverImages{Path: scope.path})
	if err != nil {
		return err
	}
	var text display.Text
	for _, r := range done.PutBack {
		text += display.Sprintf("%s is now %s/%s\n", r.Name(), r.Volume, r.Origin)
	}
	text += display.Sprintf("%s put back", words.Count(len(done.PutBack), "image"))
	if err := c.printOne(done, "%s", text); err != nil || len(done.Left) == 0 {
		return err
	}
	for _, r := range done.Left {
		c.notice("%s was not put back: %s", r.Name(), r.Obstacle)
	}
	return api.Errorf(api.Refused, "%s left in lost+found", words.Count(len(done.Left), "image")).
		WithHint("give each a path: lunarctl image recover %s %s/PATH",
			terminal.ShellWord(done.Left[0].Name()), scope.volume)
}
