// Package kernel runs Debian's user-mode Linux: a kernel as a process, which needs no KVM and boots
// in seconds. Programs in it compute at the processor's own speed; system calls and page faults are
// slow. It has one processor.
//
// Its root shows the files of this machine, and keeps changes in its memory. Its first process
// (init.sh) starts an agent, which runs programs and connects to sockets for the Machine. The agent
// is the executable that called Boot: this package's init function takes it over. They talk by a
// network of their own, which the kernel's other programs do not see.
package kernel
