// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The compared I/O strategies and their CPU placement.

#include <array>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::bench {

enum class Profile {
  epoll_pool,   ///< Workers share one epoll descriptor (ONESHOT | ET).
  shared_ring,  ///< Workers share one io_uring, with a lock for each of its queues.
  own_ring,     ///< Each worker has its own io_uring, created with SINGLE_ISSUER.
  deferred,     ///< Like `own_ring`, plus DEFER_TASKRUN.
  send_zc,      ///< Like `deferred`, plus zero-copy sends (SEND_ZC) from registered buffers.
  sqpoll,       ///< Like `own_ring`, plus one shared SQPOLL thread, which rules out DEFER_TASKRUN.
};
inline constexpr std::array all_profiles{Profile::epoll_pool, Profile::shared_ring, Profile::own_ring,
                                         Profile::deferred,   Profile::send_zc,     Profile::sqpoll};

[[nodiscard]] std::string_view profile_name(Profile profile);

/// The CPU assigned to each thread. All I/O strategies use the same assignment, to keep the comparison fair.
struct Placement {
  std::vector<int> workers;      ///< CPU of each worker thread.
  std::optional<int> client;     ///< CPU of the client. Empty if the client is not pinned.
  std::optional<int> submitter;  ///< CPU of the SQPOLL thread. Empty if no CPU is left.
};

/// Places workers on half of the CPUs (at least two workers). The client and SQPOLL each get a remaining CPU, if any.
[[nodiscard]] Placement place(const std::vector<int>& cpus);

}  // namespace lockstep::bench
