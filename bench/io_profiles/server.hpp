// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the server in a child process, so that the kernel accounts for its CPU time and events separately. The parent
/// controls it over a socket pair. The server listens on an ephemeral loopback port and is killed when the parent
/// exits.

#include <sys/types.h>

#include <array>
#include <cstdint>

#include "base/descriptor.hpp"
#include "bench/io_profiles/profiles.hpp"

namespace lockstep::bench {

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
