// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Probes zero-copy send and receive for `lockstep doctor`. By design, lockstep uses neither; see
/// docs/reference/performance.md. Thread-safe.

#include <string>
#include <vector>

#include "runtime/io/io_caps.hpp"

namespace lockstep::io {

/// Tries a zero-copy send over loopback, and waits until the kernel releases the buffer. Returns 0 or an errno.
[[nodiscard]] int try_zero_copy_send();

struct ZeroCopyReceiveTrial {
  struct Interface {
    std::string name;
    /// The errno from registering a nonexistent receive queue. ERANGE means that the interface supports zero-copy
    /// receive and rejected only the queue number.
    int error = 0;
  };
  bool known = false;  ///< The kernel supports RECV_ZC (Linux 6.15 or newer).
  std::vector<Interface> interfaces;
};
/// Probes each network interface for zero-copy receive by registering a nonexistent receive queue. The errno reveals
/// support without side effects. Requires CAP_NET_ADMIN; otherwise every attempt fails with EPERM.
[[nodiscard]] ZeroCopyReceiveTrial try_zero_copy_receive();

[[nodiscard]] Capability describe_zero_copy_send(int error);
[[nodiscard]] Capability describe_zero_copy_receive(const ZeroCopyReceiveTrial& trial);

}  // namespace lockstep::io
