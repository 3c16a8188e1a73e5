// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Probes io_uring features at startup and for `lockstep doctor`. The kernel version is not enough, because vendors
/// backport features and sandboxes block them. Thread-safe.

#include <string>
#include <vector>

#include "base/error.hpp"

namespace lockstep::io {

/// The result of one host check, printed as a line by `lockstep doctor`.
struct Capability {
  std::string feature;
  bool good = false;    ///< The host meets the recommendation.
  std::string here;     ///< Observed result: "yes", a value or an errno.
  std::string instead;  ///< Fallback in use, if any.
  std::string remedy;   ///< Suggested fix, if any.
};

/// Converts an io_uring_setup errno to an error that explains the cause. EPERM, ENOSYS and EINVAL map to
/// ErrorCode::unsupported, which allows a fallback to epoll. Other errors indicate resource exhaustion, which would
/// affect epoll too.
[[nodiscard]] Error ring_unavailable(int error);

/// Host settings that can explain why io_uring is unavailable. `io_uring_disabled` is the sysctl's value, or negative
/// if it does not exist. `seccomp` is the mode from /proc/self/status.
struct RingEnvironment {
  std::string kernel;
  int io_uring_disabled = -1;
  int seccomp = 0;
};
[[nodiscard]] Error ring_unavailable(int error, const RingEnvironment& environment);

/// Tests multishot receive support: one request on a socket pair must deliver two separate sends.
[[nodiscard]] Result<void> try_multishot_receive();

/// Probes each io_uring feature, and returns one line of the `lockstep doctor` report for each.
[[nodiscard]] std::vector<Capability> probe_io_uring();

}  // namespace lockstep::io
