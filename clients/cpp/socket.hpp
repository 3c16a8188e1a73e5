// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A non-blocking TCP client socket with deadline-based waits. Not thread-safe.

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <expected>
#include <span>
#include <string>

#include "base/descriptor.hpp"
#include "base/host_resolver.hpp"

namespace lockstep::client {

using Deadline = std::chrono::steady_clock::time_point;

class ClientSocket {
 public:
  /// Resolves `host` again and tries each of its addresses in order. `deadline` also limits the name lookup.
  [[nodiscard]] static std::expected<ClientSocket, std::string> connect(HostResolver& host, std::uint16_t port,
                                                                        Deadline deadline);
  [[nodiscard]] static std::expected<ClientSocket, std::string> connect(const std::string& host, std::uint16_t port,
                                                                        Deadline deadline);

  /// write() and read() return the number of bytes transferred, or 0 if the call would block. After an error, including
  /// EOF, the socket is unusable.
  [[nodiscard]] std::expected<std::size_t, std::string> write(std::span<const std::byte> bytes);
  [[nodiscard]] std::expected<std::size_t, std::string> read(std::span<std::byte> into);

  /// Waits until the socket is readable, or writable if `for_write` is set. Returns false on timeout.
  [[nodiscard]] bool wait(bool for_write, Deadline deadline);

  [[nodiscard]] int descriptor() const { return descriptor_.get(); }

 private:
  explicit ClientSocket(int descriptor) : descriptor_(descriptor) {}
  Descriptor descriptor_;
};

}  // namespace lockstep::client
