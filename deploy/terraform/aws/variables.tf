variable "zones" {
  description = "Three availability zones of the provider's region, one for each node. Never reorder them."
  type        = list(string)
  validation {
    condition     = length(var.zones) == 3 && length(distinct(var.zones)) == 3
    error_message = "Name three different zones."
  }
}

variable "program" {
  description = "The path of the static x86-64 program: target/dist/duramen after `just release`."
  type        = string
}

variable "name" {
  description = "The prefix of the names of all resources."
  type        = string
  default     = "duramen"
  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,29}$", var.name))
    error_message = "Use at most 30 lowercase letters, digits and hyphens, beginning with a letter."
  }
}

variable "domain" {
  description = "The private DNS zone. The nodes are n1.DOMAIN to n3.DOMAIN, and DOMAIN names all of them."
  type        = string
  default     = "duramen.internal"
}

variable "cidr" {
  description = "The addresses of the new VPC."
  type        = string
  default     = "10.84.0.0/20"
}

variable "client_cidrs" {
  description = "Networks besides the VPC that may reach the ports for clients."
  type        = list(string)
  default     = []
}

variable "admin" {
  description = "The client that may do everything. It must be in `clients`. Null is root, if that is the only client."
  type        = string
  default     = null
}

variable "clients" {
  description = "The names of the clients that get a certificate. All but `admin` are denied until they have ACLs."
  type        = set(string)
  default     = ["root"]
  validation {
    condition     = alltrue([for name in var.clients : can(regex("^[A-Za-z0-9._-]+$", name))])
    error_message = "Use letters, digits, dots, underscores and hyphens."
  }
}

variable "instance_type" {
  description = "An x86-64 instance type with NVMe disks (Nitro)."
  type        = string
  default     = "m7i.large"
}

variable "disk_gib" {
  description = "The size of each node's data disk. After raising it, run xfs_growfs /var/lib/duramen on each node."
  type        = number
  default     = 100
}

variable "settings" {
  description = "Sections of config/node.toml, as in { log = { retention_age = \"7d\" } }."
  type        = any
  default     = {}
}
