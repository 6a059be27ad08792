// Package image boots virtual machines from the appliance's image and manages them as an operator
// would: with systemctl, lunarctl, the console and the power switch.
//
// `make suite NAME=image` builds the image and runs the tests; without an image those that boot are
// skipped. QEMU runs in software emulation, so all time limits are generous.
package image
