// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the server in a child process, so that the kernel accounts for its CPU time and events separately. The parent
/// controls it over a socket pair. The server listens on an ephemeral loopback port and is killed when the parent
/// exits.

#include <sys/types.h>

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/descriptor.hpp"

namespace lockstep::bench {

// The compared I/O strategies and their CPU placement.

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

/// The server's configuration. The parent sends it as raw bytes, which is safe because both run the same binary.
struct ServerPlan {
  static constexpr std::uint32_t max_workers = 64;
  Profile profile = Profile::epoll_pool;
  std::uint32_t connections = 0;
  std::uint64_t work_rounds = 0;  ///< Iterations of simulated work per request; see work().
  std::uint32_t workers = 0;
  std::array<int, max_workers> worker_cpus{};
  int submitter_cpu = -1;
};

/// Totals since the server started.
struct ServerUsage {
  std::uint64_t requests = 0;
  std::uint64_t system_calls = 0;  ///< System calls as counted by the workers themselves, without perf.
  std::int64_t voluntary_switches = 0;
  std::int64_t involuntary_switches = 0;
  std::int64_t cpu_ns = 0;
};

/// The parent's handle to the server. Any failure exits with status 1.
class ServerProcess {
 public:
  explicit ServerProcess(const ServerPlan& plan);
  ~ServerProcess() { stop(); }
  ServerProcess(const ServerProcess&) = delete;
  ServerProcess& operator=(const ServerProcess&) = delete;

  [[nodiscard]] pid_t pid() const { return pid_; }
  [[nodiscard]] std::uint16_t port() const { return port_; }
  /// Blocks until all connections are accepted and all workers are running.
  void wait_until_ready();
  [[nodiscard]] ServerUsage usage();
  /// Kills the server and waits for it to exit.
  void stop();

 private:
  void receive(void* to, std::size_t bytes);

  Descriptor control_;
  pid_t pid_ = -1;
  std::uint16_t port_ = 0;
};

/// The argument that selects server mode. The control socket's descriptor follows it.
inline constexpr const char* serve_option = "--serve";

/// Runs the server until the `control` socket closes.
int serve(int control);

}  // namespace lockstep::bench
