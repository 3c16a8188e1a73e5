// SPDX-License-Identifier: Apache-2.0
#pragma once

/// io_uring implementation of Network. Receives are multishot: one request yields many completions. Not thread-safe.
///
/// The kernel can end a multishot receive at any completion by clearing IORING_CQE_F_MORE. The receive is then
/// resubmitted, as soon as a receive buffer is free.
///
/// On EOF, an error or close(), the socket is shut down and its operations are cancelled. Only after all of them
/// complete is the descriptor closed, the connection's slot released and the `closed` event delivered.

#include <liburing.h>

#include <cstdint>
#include <deque>
#include <memory>
#include <vector>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "runtime/io/backend.hpp"
#include "runtime/io/network.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/io/receive_buffers.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/io/uring/io_uring.hpp"

namespace lockstep::io {

/// The queue of free receive buffers from which io_uring picks (a "provided buffer ring"). Used buffers are returned to
/// the kernel in batches. This object and its buffers must outlive the IoUring. Not thread-safe.
class BufferRing {
 public:
  BufferRing() = default;
  ~BufferRing();
  BufferRing(const BufferRing&) = delete;
  BufferRing& operator=(const BufferRing&) = delete;

  /// Registers all `buffers` as `group`. Their count must be a power of two up to 32768.
  [[nodiscard]] Result<void> open(IoUring& ring, ReceiveBuffers& buffers, std::uint16_t group);

  [[nodiscard]] std::uint16_t group() const { return group_; }
  /// Returns the number of buffers available to the kernel.
  [[nodiscard]] std::uint32_t available() const { return available_; }

  /// Records that the kernel took a buffer. Call for every completion that carries a buffer id, even a failed one.
  void consumed() { --available_; }
  void recycle(std::uint32_t index);
  /// Makes recycled buffers available to the kernel.
  void publish();

 private:
  io_uring_buf_ring* ring_ = nullptr;
  std::size_t mapped_bytes_ = 0;
  ReceiveBuffers* buffers_ = nullptr;
  std::uint16_t group_ = 0;
  std::uint32_t available_ = 0;
  std::uint32_t recycled_ = 0;
};

class UringNetwork final : public Network {
 public:
  /// Creates a network that submits its I/O to `ring`. Call ring.close() before destroying the network, so that the
  /// kernel no longer uses the network's buffers.
  UringNetwork(IoUring& ring, const ReactorOptions& options, ReactorCounts& counts);
  ~UringNetwork() override;
  UringNetwork(const UringNetwork&) = delete;
  UringNetwork& operator=(const UringNetwork&) = delete;
  [[nodiscard]] Result<void> start();

  Result<Endpoint> listen(const Endpoint& at) override;
  Result<ConnectionId> connect(const Endpoint& to) override;
  void stop_listening() override;
  std::span<const NetworkEvent> poll() override;
  void send(ConnectionId id, std::span<const std::byte> bytes) override;
  std::size_t try_send(ConnectionId id, const SendParts& parts) override;
  void pause(ConnectionId id) override;
  void resume(ConnectionId id) override;
  void close(ConnectionId id) override;
  void prioritize(ConnectionId id) override;
  std::optional<Descriptor> release_listener(std::uint32_t index) override;
  std::optional<Descriptor> release(ConnectionId id, std::string& input) override;
  ConnectionId adopt(Descriptor socket) override;
  Endpoints endpoints(ConnectionId id) override { return connections_.endpoints(id); }
  int socket_of(ConnectionId id) override { return connections_.socket_of(id); }

  // Called by the reactor.
  void on_completion(const RingCompletion& completion);
  /// Returns recycled buffers to the kernel and restarts stalled receives and accepts. Call before submitting I/O.
  void prepare();
  /// Marks the period in which another thread than usual submits the I/O. The kernel completes a receive on the thread
  /// that started it, so the end of that period restarts the receives of that thread.
  void set_on_loan(bool on_loan);
  [[nodiscard]] std::int64_t deadline_ns() const { return backoff_until_ns_; }
  /// Returns true if the event loop must call poll() again before it sleeps: events or closes are pending, or a
  /// connection is waiting for the receive buffers that poll() will recycle.
  [[nodiscard]] bool wants_poll() const {
    return !events_.empty() || !unclosed_.empty() || (!starved_.empty() && events_.has_delivered());
  }

 private:
  /// A client can reset thousands of connections at once, and each close costs the kernel and TLS tens of microseconds.
  static constexpr int closes_per_poll = 32;

  struct Connection : ConnectionBase {
    std::unique_ptr<DialingSocket> dialed;  ///< Keeps the address valid during connect.
    bool ending = false;
    bool receiving = false;         ///< A multishot receive is in flight.
    bool receives_on_loan = false;  ///< See set_on_loan().
    bool starved = false;           ///< Waiting for a receive buffer.
    bool has_priority = false;
    bool peer_ended = false;        ///< EOF or an error arrived while paused. resume() reports it.
    int error = 0;                  ///< The errno to report in the `closed` event, or 0.
    std::uint32_t outstanding = 0;  ///< Operations in flight for this connection.
  };
  struct Listener {
    Descriptor socket;
    int accepting = 0;  ///< Accept requests in flight.
    bool stopping = false;
    bool releasing = false;
    bool backing_off = false;
  };

  [[nodiscard]] Connection* find_open(ConnectionId id);
  [[nodiscard]] Tag tag_of(TagKind kind, std::uint32_t slot);
  void arm_accept(std::uint32_t listener);
  void arm_receive(std::uint32_t slot);
  void cancel_receive(std::uint32_t slot);
  void arm_send(std::uint32_t slot);
  void starve(std::uint32_t slot);
  void on_accept(const RingCompletion& completion);
  void on_connect(const RingCompletion& completion);
  void on_receive(const RingCompletion& completion);
  void on_send(const RingCompletion& completion);
  /// Queues received data as an event, or keeps it for resume() if the connection is paused. Recycles the receive
  /// buffer if it is empty or the connection is closing.
  void take_data(std::uint32_t slot, const RingCompletion& completion);
  void deliver_held(std::uint32_t slot);
  void add_connection(int fd, std::uint32_t listener);
  void peer_ended(std::uint32_t slot, int error);
  void end(std::uint32_t slot, int error);
  void shut_down(std::uint32_t slot);
  /// Call when one of the connection's io_uring operations has finished. Returns true if the connection is closing. A
  /// closing connection is removed from the table when its last operation finishes.
  bool settle(std::uint32_t slot);

  IoUring& ring_;
  const ReactorOptions options_;
  ReactorCounts& counts_;
  ConnectionTable<Connection> connections_;
  std::vector<Listener> listeners_;
  std::int64_t backoff_until_ns_ = INT64_MAX;
  bool is_on_loan_ = false;
  ReceiveBuffers buffers_;
  BufferRing buffer_ring_;
  std::deque<ConnectionId> starved_;
  std::deque<std::uint32_t> unclosed_;  ///< The slots that are ending, and wait for shut_down().
  int closes_left_ = closes_per_poll;
  EventQueue events_;
};

}  // namespace lockstep::io
