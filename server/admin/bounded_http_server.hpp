// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An httplib server that tolerates slow and idle clients. Each connection gets one request, two seconds and its own
/// thread (up to 64). The stock server's stop() waits for idle connections, which would delay shutdown by up to 5 s.

#include <httplib.h>

#include <mutex>
#include <set>

namespace lockstep {

class BoundedHttpServer final : public httplib::Server {
 public:
  BoundedHttpServer();
  /// Shuts down open connections and stops listening. Thread-safe.
  void stop_now();

 private:
  bool process_and_close_socket(socket_t socket) override;

  std::mutex mutex_;
  std::set<socket_t> open_;
  bool stopping_ = false;
};

}  // namespace lockstep
