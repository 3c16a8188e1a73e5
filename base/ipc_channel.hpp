// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One end of a byte stream between a node and a client on the same host. The stream is a pair of single-producer
/// single-consumer rings in a sealed memfd (memfd_create(2)), which the node sends to the client over a Unix socket:
///
///      0           4096                  4096 + ring_bytes
///     +-----------+---------------------+---------------------+
///     | IpcHeader | ring: client to node | ring: node to client |
///     +-----------+---------------------+---------------------+
///
/// An end that is about to sleep asks for a wakeup. The other end then sends one byte over the socket. The socket also
/// tells each end when the other has gone.
///
/// Neither end trusts the shared memory. Each keeps its own positions privately, checks the other's, and copies data
/// out before it is parsed. Not thread-safe.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>

#include "base/error.hpp"

namespace lockstep {

struct IpcHeader {
  static constexpr std::uint32_t wake_on_input = 1, wake_on_space = 2;
  /// Positions count bytes since the start of the connection.
  struct End {
    alignas(64) std::atomic<std::uint64_t> written;
    alignas(64) std::atomic<std::uint64_t> read;
    alignas(64) std::atomic<std::uint32_t> wake_on;  ///< The other end clears it when it sends the wakeup.
  };
  char magic[8] = {'L', 'K', 'S', 'T', 'R', 'I', 'N', 'G'};
  std::uint32_t version = 1;
  std::uint32_t ring_bytes = 128U << 10U;
  End node = {};
  End client = {};
};
static_assert(sizeof(IpcHeader) == 448 && offsetof(IpcHeader, node) == 64 && offsetof(IpcHeader, client) == 256);

class IpcChannel {
 public:
  static constexpr std::size_t ring_bytes = IpcHeader().ring_bytes;

  /// Creates the node's end, and sends the memory over the connected Unix `socket`.
  [[nodiscard]] static Result<IpcChannel> offer(int socket);
  /// Creates the client's end. Returns nullopt if the memory has not arrived on the non-blocking `socket` yet.
  [[nodiscard]] static Result<std::optional<IpcChannel>> accept(int socket);

  /// These copy as many bytes as they can, and return that number. They return 0 once is_corrupt() is true.
  [[nodiscard]] std::size_t write(std::span<const std::byte> bytes);
  [[nodiscard]] std::size_t read(std::span<std::byte> into);
  /// Returns true once the other end has published an impossible position.
  [[nodiscard]] bool is_corrupt() const { return is_corrupt_; }

  /// Asks for a wakeup on these IpcHeader events. Returns true if the request is new. The caller must then call read()
  /// and write() again before it sleeps.
  [[nodiscard]] bool request_wakeup(std::uint32_t events);
  /// Returns true if the other end sleeps and waits for what write() or read() has done. The caller must then wake()
  /// it.
  [[nodiscard]] bool take_wakeup();
  static void wake(int socket);

 private:
  struct Unmap {
    void operator()(std::byte* memory) const;
  };
  IpcChannel(std::byte* memory, bool is_node);

  std::unique_ptr<std::byte, Unmap> memory_;
  IpcHeader::End* own_;
  IpcHeader::End* other_;
  std::byte* output_;
  const std::byte* input_;
  std::uint64_t written_ = 0;
  std::uint64_t read_ = 0;
  std::uint64_t other_read_ = 0;  ///< Reloaded only when the ring seems full.
  std::uint32_t events_ = 0;      ///< What has happened since take_wakeup(), from the other end's view.
  bool is_corrupt_ = false;
};

}  // namespace lockstep
