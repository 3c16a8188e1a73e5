// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reports the state of the process to systemd, with the protocol of sd_notify(3). Does nothing unless NOTIFY_SOCKET is
/// set. The member functions are thread-safe and never block.

#include <atomic>
#include <ctime>
#include <functional>
#include <string>
#include <string_view>
#include <thread>

#include "base/descriptor.hpp"

namespace lockstep {

class ServiceNotifier {
 public:
  /// Starts a thread that resets the watchdog while `is_live` returns true. Construct on the thread that runs recovery.
  explicit ServiceNotifier(std::function<bool()> is_live);

  /// Extends the startup timeout until ready() is called, for as long as recovery keeps using the CPU.
  void recovering();
  void ready(std::string_view status);
  void reloading() const;
  void stopping() const { send("STOPPING=1\nSTATUS=stopping"); }

 private:
  void send(std::string_view message) const;
  void keep_alive(const std::stop_token& stop) const;

  std::function<bool()> is_live_;
  std::string path_;
  Descriptor socket_;
  clockid_t recovery_clock_{};
  std::atomic<bool> is_recovering_{true};  // Relaxed: the flag publishes no data.
  std::jthread thread_;
};

}  // namespace lockstep
