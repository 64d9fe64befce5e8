package sim

// EvalHook lets external tests see the packet after SNAT.
var EvalHook = evalHook
