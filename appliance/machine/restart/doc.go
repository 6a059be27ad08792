// Package restart prepares the appliance for a planned restart, and checks it afterwards.
// lunarctl's system commands and the menu on the machine's screen share it.
package restart
