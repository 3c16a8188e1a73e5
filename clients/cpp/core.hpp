// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The part of a client that handles only encoded messages. AsyncClient and the C API add their interfaces to it. Not
/// thread-safe.

#include <algorithm>
#include <cstdint>

#include "clients/cpp/channel.hpp"
#include "clients/cpp/request_channel.hpp"
#include "clients/cpp/subscriber.hpp"

namespace lockstep::client {

/// Loads the TLS files and creates the epoll descriptor.
[[nodiscard]] ClientResult<Channel::Shared> prepare_channels(const ClientOptions& options);

class Core {
 public:
  explicit Core(Channel::Shared shared);

  /// Fails in a process other than the one that created this object. Such a child must leak the object, because it
  /// shares the sockets, the epoll set and the rings with its parent, and lacks the threads.
  [[nodiscard]] ClientResult<void> require_owner() const;
  void process(Instant now) {
    requests_.process(now);
    subscriber_.process(now);
  }
  /// Returns the time by which process() must be called again.
  [[nodiscard]] Instant deadline() const { return std::min(requests_.deadline(), subscriber_.deadline()); }
  /// Blocks until process() has work, a signal arrives, or the time is `until`.
  void wait(Instant until) const;

  [[nodiscard]] Channel::Shared& shared() { return shared_; }
  [[nodiscard]] RequestChannel& requests() { return requests_; }
  [[nodiscard]] Subscriber& subscriber() { return subscriber_; }

 private:
  Channel::Shared shared_;
  RequestChannel requests_;
  Subscriber subscriber_;
  std::uint32_t owner_;
};

}  // namespace lockstep::client
