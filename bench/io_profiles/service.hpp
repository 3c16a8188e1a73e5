// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The benchmark server's state and its three implementations: epoll, a shared io_uring, and one io_uring per thread.
/// The server process is killed after one measurement, so there is no cleanup. Any failure exits the process.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string_view>
#include <vector>

#include "bench/io_profiles/connection.hpp"
#include "bench/io_profiles/server.hpp"

namespace lockstep::bench {

/// One worker's counters, which the server's main thread reads. Relaxed ordering suffices: they guard no other data.
struct alignas(64) WorkerCounts {
  std::atomic<std::uint64_t> requests{0};
  std::atomic<std::uint64_t> system_calls{0};

  void add_requests(std::uint64_t more) { add(requests, more); }
  void add_system_calls(std::uint64_t more) { add(system_calls, more); }

 private:
  static void add(std::atomic<std::uint64_t>& count, std::uint64_t more) {
    count.store(count.load(std::memory_order_relaxed) + more, std::memory_order_relaxed);
  }
};

struct ServiceState {
  ServerPlan plan;
  std::vector<Connection> connections;
  std::byte* memory = nullptr;  ///< The contiguous buffers of all connections.
  std::unique_ptr<WorkerCounts[]> counts;

  [[nodiscard]] std::size_t memory_bytes() const { return connections.size() * Connection::memory_bytes; }
};

class Service {
 public:
  Service() = default;
  virtual ~Service() = default;
  Service(const Service&) = delete;
  Service& operator=(const Service&) = delete;

  /// Runs a worker on the calling thread and never returns. Calls `ready` once the worker is set up. The server waits
  /// for that call before it starts the next worker.
  virtual void run(std::size_t worker, const std::function<void()>& ready) = 0;
};

[[nodiscard]] std::unique_ptr<Service> make_epoll_pool(ServiceState& state);
[[nodiscard]] std::unique_ptr<Service> make_shared_ring(ServiceState& state);
/// Creates a service with one io_uring per worker, for Profile::own_ring, deferred, send_zc and sqpoll.
[[nodiscard]] std::unique_ptr<Service> make_own_rings(ServiceState& state);

/// Reports the errno value `error` and exits with status 1.
[[noreturn]] void server_failed(std::string_view operation, int error);

}  // namespace lockstep::bench
