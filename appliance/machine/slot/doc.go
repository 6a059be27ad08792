// Package slot updates the appliance's image. Of two slots, one is booted and the other is written.
//
// A slot is a partition with a complete root file system and its kernel. GRUB chooses between them
// by the variables of its environment block, which has its own partition. All variables are in the
// block's first sector, which a power cut leaves either old or new. An update has three steps, each
// durable before the next.
//
// First, the variables mark the other slot as empty and the booted one as the default. Second, the
// image is written and read back. Third, the variables name its version and let the loader try it
// Tries times.
//
// Confirm makes a slot on trial the default once the daemon is ready. Otherwise the machine
// restarts, and the loader returns to the default after the last try. So the default is always a
// complete slot that has worked before.
//
// The caller runs as root, and the initrd must have linked the partitions below System.Dir.
//
// # Partitions
//
//   - lunar-bios (1 MiB) and lunar-esp (32 MiB) hold the boot loaders and menu, which updates never modify.
//   - lunar-env (1 MiB) holds GRUB's variables, which select the slot.
//   - lunar-a and lunar-b (1 GiB each) are the slots, each a squashfs with its kernel.
//   - lunar-state (ext4, grown at each boot) holds /var and changes to /etc.
//
// # Bundles
//
// A bundle is a tar archive of manifest.json (version, size, SHA-256), manifest.sig and root.img.zst.
package slot
