# Correctness first, then readers. The layer rules live in appliance/arch, as a test.
version: "2"

run:
  timeout: 45m # it runs at low priority beside the tests
  tests: true

linters:
  default: none
  enable:
    - bodyclose
    - contextcheck
    - copyloopvar
    - dogsled
    - errcheck
    - errorlint
    - fatcontext
    - gocognit
    - gocritic
    - govet
    - ineffassign
    - misspell
    - nakedret
    - nilerr
    - nolintlint
    - revive
    - staticcheck
    - unconvert
    - unused
    - usestdlibvars
    - wastedassign
  settings:
    errcheck:
      check-type-assertions: true
      exclude-functions: [fmt.Fprint, fmt.Fprintf, fmt.Fprintln]
    errorlint:
      errorf-multi: true
    gocognit:
      min-complexity: 25
    gocritic:
      enabled-tags: [diagnostic, performance]
      disabled-checks: [hugeParam, rangeValCopy, sloppyReassign]
    govet:
      enable: [nilness, unusedwrite]
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      enable-all-rules: false
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: early-return
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: unused-parameter
        - name: var-declaration
    staticcheck:
      checks: [all, "-QF1001", "-QF1008", "-ST1000", "-ST1003", "-ST1020", "-ST1021", "-ST1022"]
  exclusions:
    generated: strict
    rules:
      # Tests: long tables are fine, and a Close whose error nobody can act on.
      - path: _test\.go$
        linters: [gocognit, errcheck, contextcheck, bodyclose, misspell, gocritic]
      - path: _test\.go$
        linters: [revive]
        text: "exported|unused-parameter"
      # A raw system call is what these are for.
      - path: datapath/uring/internal/sys/
        linters: [govet]
        text: "unsafeptr"
      # These receives only wait: the function has already chosen its result, or the channel holds its initial nil.
      - path: appliance/(machine/support/system|node/networks/verdicts|node/swap/hold|service/backup/destination/folder)\.go$
        linters: [errcheck]
        source: '^\s*(case )?<-(ended|done|lastCopy|result):?$'
      # LimitLayouts returns a probe, not a cleanup function.
      - path: datapath/coordinator/layout_forget_test\.go$
        linters: [staticcheck]
        text: SA9010
    paths:
      - build$

formatters:
  enable:
    - gofmt

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
