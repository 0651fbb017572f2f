// The path has no host name, so Go never downloads it: projects name this directory in a replace directive.
module duramen/duramentest

go 1.21
