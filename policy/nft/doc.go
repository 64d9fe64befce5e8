// Package nft reads, writes and watches the nftables table inet kith, with which the kernel enforces policy. With
// the option WithTableName, it does the same for another table, such as that of the node firewall.
//
// Read returns the kernel's table as a ruleset.Ruleset, so that ruleset.Diff can compare it with the desired one. Apply
// writes the resulting ruleset.Transaction. Watch signals when another process has changed the table.
//
// Invariants:
//   - After Apply, Read returns exactly the rules and elements that were written. Anything that package ruleset cannot
//     express, such as another process's rule, is read as a rule, set or chain that equals nothing the compiler
//     produces, so the next diff removes it.
//   - A transaction of any size takes effect atomically: a packet in flight gets the verdict of the old or the new
//     ruleset. This takes several commits, which package transition plans.
//   - An error names the offending set, chain or element. After an error the caller must read and diff again, because
//     some commits may already be in the kernel.
//   - The output of "nft list ruleset" loads again unchanged, except for the table's flags: this process owns the table
//     if the kernel supports that (see owner.go).
//
// Out of scope: the contents of the table (package compile), and other tables. Stateful objects and flowtables that
// another process adds to the table are left alone: they have no effect until a rule refers to them, and the next diff
// removes that rule.
//
// # Use of google/nftables
//
// The library, pinned at v0.3.0, encodes the messages for rules, chains, sets and elements. This package receives them
// through the library's test hook (WithTestDial), patches them, and sends them on its own socket, because v0.3.0
// requests an ACK for every message, of which a few thousand overflow the socket; does not report which message was
// rejected; and cannot encode everything that Kith needs (see fixup.go).
//
// This package also decodes the kernel's dumps itself, into the library's expression types. The library's decoder drops
// byte order conversions, the directions of conntrack keys and the key types of verdict maps, which makes different
// rules look equal. It also ignores that a concurrent transaction interrupted a dump.
//
// These pull requests of github.com/google/nftables were merged after v0.3.0. A release that contains them would remove
// the following workarounds:
//   - 310 adds the conntrack keys NFT_CT_SRC_IP to NFT_CT_DST_IP6, and encodes their direction. It removes the
//     key replacement in withPlaceholders and patchConntrackExpr (fixup.go), and the constants ctSourceIP to
//     ctDestinationIP6 (rule.go).
//   - 317 encodes and decodes NFTA_CT_DIRECTION as one byte instead of four. It removes the rest of patchConntrackExpr
//     (fixup.go), as well as parseConntrackExpr (expr_read.go).
//   - 332 encodes table flags. It removes nothing in fixup.go, but the patching in ownership.patchFlags (owner.go). It
//     takes the owner's port ID from the library's connection, which has no real socket here.
//   - 336 stops requesting an ACK for every message. It removes nothing in fixup.go, but the clearing of the
//     Acknowledge flags in socket.transact (send_batch.go), and so one of the reasons for a separate socket.
//
// None of them removes patchSetMessage or the checksum placeholder (fixup.go).
package nft
