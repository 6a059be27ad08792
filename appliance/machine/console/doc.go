// Package console displays the machine's status and problems on its screen and serial line. Its
// menu can repair the machine without a network or lunard.
//
// A user at the console may restart the machine and change what a configuration disk can set, since
// that user could also insert such a disk. A shell needs either root's password, if one is set, or
// the boot loader's recovery entry, which anyone at the screen or serial line can choose during a
// restart. The setting console=status disables the menu and hides the web console's one-time password.
//
// A screen is redrawn when the status changes. A serial line may be logged, so changes are printed
// there at most once per SerialInterval, and when a key is pressed.
//
// The caller runs as root. Its standard input and output are its controlling terminal, which no
// other process reads.
package console
