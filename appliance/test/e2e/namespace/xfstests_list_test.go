package clusterfs

import "regexp"

// xfsLeftOut are never run. 019 421 476 521 522 616 617 642 650 748 750 751 are in the groups soak
// and dangerous. 394 changes a limit that root may not always change, and 460 597 598 change kernel
// parameters. 067 361 563 564 648 744 746 need loop devices. The rest take over half a minute.
const xfsLeftOut = `019 067 361 394 421 460 476 521 522 563 564 597 598 616 617 642 648 650 744 746 748 750 751
	001 006 007 011 013 014 020 037 069 070 074 091 100 113 124 125 127 129 130 132 133 207 208 209 215 239 241 247 249 310 320 323 339 366
	446 451 464 471 478 524 551 604 615 631 632 676 694 707 736 760`

// xfsExpected holds the results of the tests that can run here within half a minute.
var xfsExpected = expectedResults{
	passed: `005 023 024 028 036 087 088 095 098 109 117 120 123 126 128 131 135 169 193 210 212 221 245 257 258 308 309 313 314 317 337 360 362 364
		377 393 406 412 420 430 431 432 433 439 443 448 452 465 486 490 519 523 532 533 539 565 571 609 611 618 634 637 639 678 680 706 708 728 732 754
		761 763`,
	refused: []refusedFeature{
		{"shared mappings", regexp.MustCompile(`No such device`),
			`010 029 030 075 080 112 141 198 246 248 263 340 344 345 346 354 363 428 437 438 567 638 759`},
		{"an open file unlinked or replaced", regexp.MustCompile(`Device or resource busy`), `035 084 591 633 647 729`},
		{"a device made", regexp.MustCompile(`Operation not supported - failure: mknodat`), `696`},
		{"set-user-ID and set-group-ID taken off", regexp.MustCompile(`-rw[sS]|-rw.rw[sS]`), `355 684`},
		{"times of access", regexp.MustCompile(`access time has not been updated|delta1 is NOT in range`), `003 192`},
		{"locks in /proc/locks", regexp.MustCompile(`lock info not found`), `504`},
		{"holes where blocks were allocated ahead", regexp.MustCompile(`SEEK_DATA expected -1`), `285`},
	},
}
