// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reports the state of the process to systemd, with the protocol of sd_notify(3). Does nothing unless NOTIFY_SOCKET is
/// set. The member functions are thread-safe and never block.

#include <atomic>
#include <ctime>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "base/descriptor.hpp"
#include "runtime/core/periodic_thread.hpp"

namespace lockstep {

class ServiceNotifier {
 public:
  /// Starts a thread that resets systemd's watchdog timer while `is_live` returns true. Construct this object on the
  /// thread that opens and stops the node.
  explicit ServiceNotifier(std::function<bool()> is_live);

  /// Keeps systemd from timing out a long recovery. Until ready() is called, extends the startup timeout for as long as
  /// the process keeps using the CPU.
  void recovering();
  void ready(std::string_view status);
  void reloading() const;
  /// Keeps extending systemd's stop timeout while the process uses the CPU, for example to save a large state.
  void stopping();

 private:
  void send(std::string_view message) const;
  void keep_alive(bool has_watchdog);

  std::function<bool()> is_live_;
  std::string path_;
  Descriptor socket_;
  clockid_t cpu_clock_{};                    // CPU time of the thread that opens and stops the node.
  std::int64_t cpu_us_ = 0;                  // The last reading of cpu_clock_. Only thread_ uses it.
  std::atomic<bool> extends_timeout_{true};  // Relaxed: the flag publishes no data.
  std::optional<PeriodicThread> thread_;
};

}  // namespace lockstep
