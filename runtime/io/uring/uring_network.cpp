// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/uring/uring_network.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <sys/socket.h>

#include <algorithm>
#include <bit>
#include <cerrno>

#include "base/clock.hpp"
#include "base/error.hpp"
#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::io {

BufferRing::~BufferRing() {
  if (ring_ != nullptr) ::munmap(ring_, mapped_bytes_);
}

Result<void> BufferRing::open(IoUring& ring, ReceiveBuffers& buffers, std::uint16_t group) {
  LOCKSTEP_ASSERT(ring_ == nullptr, "a buffer ring must be opened only once");
  const std::uint32_t count = buffers.count();
  if (!std::has_single_bit(count) || count > 32768)
    return fail(ErrorCode::usage,
                fmt::format("invalid receive buffer count {}; use a power of two up to 32768", count));
  mapped_bytes_ = count * sizeof(io_uring_buf);
  void* memory = ::mmap(nullptr, mapped_bytes_, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (memory == MAP_FAILED) return system_failure("map", "a buffer ring", errno);
  ring_ = static_cast<io_uring_buf_ring*>(memory);
  io_uring_buf_ring_init(ring_);

  io_uring_buf_reg registration{};
  registration.ring_addr = reinterpret_cast<std::uintptr_t>(memory);
  registration.ring_entries = count;
  registration.bgid = group;
  if (const int result = io_uring_register_buf_ring(ring.native(), &registration, 0); result != 0)
    return system_failure("register", fmt::format("a ring of {} receive buffers", count), -result);
  buffers_ = &buffers;
  group_ = group;
  for (std::uint32_t index = 0; index < count; ++index) recycle(index);
  publish();
  return {};
}

void BufferRing::recycle(std::uint32_t index) {
  const auto buffer = buffers_->buffer(index);
  const int mask = io_uring_buf_ring_mask(buffers_->count());
  io_uring_buf_ring_add(ring_, buffer.data(), static_cast<unsigned>(buffer.size()), static_cast<std::uint16_t>(index),
                        mask, static_cast<int>(recycled_));
  ++recycled_;
}

void BufferRing::publish() {
  if (recycled_ == 0) return;
  io_uring_buf_ring_advance(ring_, static_cast<int>(recycled_));
  available_ += recycled_;
  recycled_ = 0;
}

namespace {

constexpr std::uint16_t buffer_group = 1;
// Paused connections may keep at most this many receive buffers. Other buffers must stay free for Raft traffic, because
// paused clients resume only after followers acknowledge entries.
constexpr std::uint32_t max_held_buffers = ReactorOptions{}.receive_buffers / 2;
// The result of a send must fit in a signed 32-bit integer.
constexpr std::size_t send_limit_bytes = std::size_t{1} << 30;

bool has_more(const RingCompletion& completion) {
  return (completion.flags & IORING_CQE_F_MORE) != 0;
}

}  // namespace

UringNetwork::UringNetwork(IoUring& ring, const ReactorOptions& options, ReactorCounts& counts)
    : ring_(ring), options_(options), counts_(counts), connections_(options.max_connections) {}

UringNetwork::~UringNetwork() {
  // When an io_uring is closed, the kernel releases its sockets asynchronously. shutdown() frees the ports and ends the
  // connections immediately.
  for (const Listener& listener : listeners_) {
    if (listener.socket.is_open()) ::shutdown(listener.socket.get(), SHUT_RDWR);
  }
  for (std::uint32_t slot = 0; slot < connections_.slots(); ++slot) {
    const int fd = connections_.at(slot).fd;
    if (fd < 0) continue;
    ::shutdown(fd, SHUT_RDWR);
    ::close(fd);
  }
}

Result<void> UringNetwork::start() {
  LOCKSTEP_TRY(buffers_.map(options_.receive_buffers, options_.receive_buffer_bytes));
  return buffer_ring_.open(ring_, buffers_, buffer_group);
}

Tag UringNetwork::tag_of(TagKind kind, std::uint32_t slot) {
  return {kind, connections_.at(slot).generation, slot};
}

UringNetwork::Connection* UringNetwork::find_open(ConnectionId id) {
  Connection* connection = connections_.find(id);
  return connection != nullptr && !connection->ending ? connection : nullptr;
}

Result<Endpoint> UringNetwork::listen(const Endpoint& at) {
  auto listening = LOCKSTEP_TRY(open_listener(at));
  listeners_.push_back({.socket = std::move(listening.socket)});
  arm_accept(static_cast<std::uint32_t>(listeners_.size() - 1));
  return listening.bound;
}

Result<ConnectionId> UringNetwork::connect(const Endpoint& to) {
  if (connections_.full())
    return fail(ErrorCode::full, "connect to " + to.text() + ": all " + std::to_string(options_.max_connections) +
                                     " connections are in use");
  auto dialer = LOCKSTEP_TRY(open_dialer(to, 0));
  const std::uint32_t slot = connections_.add(dialer.socket.release());
  Connection& connection = connections_.at(slot);
  connection.dialed = std::make_unique<DialingSocket>(std::move(dialer));
  ++connection.outstanding;
  ring_.queue(tag_of(TagKind::connect, slot), [&](io_uring_sqe* entry) {
    io_uring_prep_connect(entry, connection.fd, reinterpret_cast<const sockaddr*>(&connection.dialed->to),
                          connection.dialed->to_bytes);
  });
  return connections_.id_of(slot);
}

void UringNetwork::on_connect(const RingCompletion& completion) {
  const std::uint32_t slot = completion.tag.slot;
  if (settle(slot)) return;
  Connection& connection = connections_.at(slot);
  connection.dialed.reset();
  if (completion.result < 0) return end(slot, -completion.result);
  events_.push({.kind = NetworkEventKind::connected, .connection = connections_.id_of(slot)});
  arm_receive(slot);
}

void UringNetwork::stop_listening() {
  for (Listener& listener : listeners_) {
    if (listener.stopping) continue;
    listener.stopping = true;
    // close() does not stop a pending accept. shutdown() stops it and frees the port.
    ::shutdown(listener.socket.get(), SHUT_RDWR);
    if (listener.accepting == 0) listener.socket.reset();
  }
}

/// Submits accept requests until accepts_per_poll are in flight. A multishot accept is not used, because it would
/// accept the whole listen queue at once, and a flood of connections could then use up the file descriptors.
void UringNetwork::arm_accept(std::uint32_t listener) {
  if (listeners_[listener].releasing) return;
  for (int& accepting = listeners_[listener].accepting; accepting < accepts_per_poll; ++accepting) {
    ring_.queue({TagKind::accept, 0, listener}, [&](io_uring_sqe* entry) {
      io_uring_prep_accept(entry, listeners_[listener].socket.get(), nullptr, nullptr, SOCK_CLOEXEC);
    });
  }
}

void UringNetwork::on_accept(const RingCompletion& completion) {
  const std::uint32_t index = completion.tag.slot;
  Listener& listener = listeners_[index];
  if (completion.result >= 0) add_connection(completion.result, index);
  if (--listener.accepting == 0 && listener.stopping) listener.socket.reset();
  if (listener.stopping || listener.backing_off) return;
  if (completion.result >= 0 || is_accept_retryable(-completion.result)) return arm_accept(index);
  log(LogLevel::warning, "io", "{}; accepting again in {} ms",
      system_error("accept", "a connection", -completion.result).message, accept_pause_ns / 1'000'000);
  counts_.accept_pauses.add();
  listener.backing_off = true;
  backoff_until_ns_ = SystemClock().steady_ns() + accept_pause_ns;
}

void UringNetwork::add_connection(int fd, std::uint32_t listener) {
  if (!unclosed_.empty()) {  // Accepts must not outpace closes, or ended connections would fill the table.
    shut_down(unclosed_.front());
    unclosed_.pop_front();
  }
  if (listeners_[listener].stopping || connections_.full()) {
    if (!listeners_[listener].stopping) counts_.rejected_connections.add();
    ::close(fd);
    return;
  }
  const std::uint32_t slot = connections_.add(fd);
  events_.push({.kind = NetworkEventKind::accepted, .listener = listener, .connection = connections_.id_of(slot)});
  arm_receive(slot);
}

void UringNetwork::arm_receive(std::uint32_t slot) {
  if (buffer_ring_.available() == 0) return starve(slot);
  Connection& connection = connections_.at(slot);
  connection.receiving = true;
  connection.receives_on_loan = is_on_loan_;
  ++connection.outstanding;
  ring_.queue(tag_of(TagKind::receive, slot), [&](io_uring_sqe* entry) {
    io_uring_prep_recv_multishot(entry, connection.fd, nullptr, 0, 0);
    entry->flags |= IOSQE_BUFFER_SELECT;
    entry->buf_group = buffer_ring_.group();
  });
}

void UringNetwork::starve(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  if (connection.starved) return;
  connection.starved = true;
  counts_.buffer_shortages.add();
  starved_.insert(connection.has_priority ? starved_.begin() : starved_.end(), connections_.id_of(slot));
}

void UringNetwork::prioritize(ConnectionId id) {
  if (Connection* const connection = find_open(id)) connection->has_priority = true;
}

void UringNetwork::prepare() {
  buffer_ring_.publish();
  // Restart receiving on connections that ran out of buffers, oldest first, at most one per available buffer.
  std::size_t candidates = std::min<std::size_t>(starved_.size(), buffer_ring_.available());
  for (; candidates > 0; --candidates) {
    const ConnectionId id = starved_.front();
    starved_.pop_front();
    Connection* connection = find_open(id);
    if (connection == nullptr) continue;
    connection->starved = false;
    if (connection->paused || connection->receiving) continue;
    counts_.receives_rearmed.add();
    arm_receive(ConnectionTable<Connection>::slot_of(id));
  }
  if (backoff_until_ns_ == INT64_MAX || SystemClock().steady_ns() < backoff_until_ns_) return;
  backoff_until_ns_ = INT64_MAX;
  for (std::uint32_t listener = 0; listener < listeners_.size(); ++listener) {
    const bool was_backing_off = std::exchange(listeners_[listener].backing_off, false);
    if (was_backing_off && !listeners_[listener].stopping) arm_accept(listener);
  }
}

std::span<const NetworkEvent> UringNetwork::poll() {
  for (closes_left_ = closes_per_poll; closes_left_ > 0 && !unclosed_.empty(); unclosed_.pop_front())
    shut_down(unclosed_.front());
  return events_.take([&](auto data) { buffer_ring_.recycle(buffers_.index_of(data)); });
}

void UringNetwork::on_completion(const RingCompletion& completion) {
  const Tag tag = completion.tag;
  if (tag.kind == TagKind::accept) return on_accept(completion);
  LOCKSTEP_ASSERT(tag.slot < connections_.slots() && tag.matches(connections_.at(tag.slot).generation),
                  "a connection must not be released with operations in flight");
  switch (tag.kind) {
    case TagKind::receive:
      return on_receive(completion);
    case TagKind::send:
      return on_send(completion);
    case TagKind::connect:
      return on_connect(completion);
    default:
      settle(tag.slot);
      return;
  }
}

void UringNetwork::take_data(std::uint32_t slot, const RingCompletion& completion) {
  if ((completion.flags & IORING_CQE_F_BUFFER) == 0) return;
  Connection& connection = connections_.at(slot);
  const std::uint32_t index = completion.flags >> IORING_CQE_BUFFER_SHIFT;
  LOCKSTEP_ASSERT(index < buffers_.count(), "receive buffer id must be in range");
  buffer_ring_.consumed();
  if (completion.result <= 0 || connection.ending) return buffer_ring_.recycle(index);
  const auto data = buffers_.buffer(index).first(static_cast<std::size_t>(completion.result));
  if (connection.paused) {
    if (buffers_.held() < max_held_buffers) return buffers_.hold(connection.held, data);
    deliver_held(slot);
  }
  events_.push({.kind = NetworkEventKind::received, .connection = connections_.id_of(slot), .data = data});
}

void UringNetwork::deliver_held(std::uint32_t slot) {
  for (HeldBuffers& held = connections_.at(slot).held; !held.empty();)
    events_.push(
        {.kind = NetworkEventKind::received, .connection = connections_.id_of(slot), .data = buffers_.pop_held(held)});
}

void UringNetwork::on_receive(const RingCompletion& completion) {
  const std::uint32_t slot = completion.tag.slot;
  take_data(slot, completion);
  if (has_more(completion)) return;
  Connection& connection = connections_.at(slot);
  connection.receiving = false;
  if (settle(slot)) return;
  switch (completion.result) {
    case 0:
      return peer_ended(slot, 0);
    case -ENOBUFS:
      return starve(slot);
    case -ECANCELED:
    case -EINTR:
    case -EAGAIN:
      break;
    default:
      if (completion.result < 0) return peer_ended(slot, -completion.result);
  }
  if (connection.paused) return;
  counts_.receives_rearmed.add();
  arm_receive(slot);
}

void UringNetwork::peer_ended(std::uint32_t slot, int error) {
  Connection& connection = connections_.at(slot);
  if (connection.held.empty()) return end(slot, error);
  connection.peer_ended = true;
  connection.error = error;
}

void UringNetwork::send(ConnectionId id, std::span<const std::byte> bytes) {
  Connection* connection = find_open(id);
  if (connection == nullptr) return;
  LOCKSTEP_ASSERT(!connection->sending, "a connection must have at most one send in flight");
  if (bytes.empty()) return events_.push({.kind = NetworkEventKind::sent, .connection = id});
  connection->sending = true;
  connection->rest = bytes;
  arm_send(ConnectionTable<Connection>::slot_of(id));
}

std::size_t UringNetwork::try_send(ConnectionId id, const SendParts& parts) {
  if (options_.sqpoll_cpu >= 0) return 0;  // Leave the work of sending to the kernel's thread.
  const Connection* const connection = find_open(id);
  if (connection == nullptr) return 0;
  LOCKSTEP_ASSERT(!connection->sending, "a connection must have at most one send in flight");
  return send_without_waiting(connection->fd, parts);
}

void UringNetwork::arm_send(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  ++connection.outstanding;
  ring_.queue(tag_of(TagKind::send, slot), [&](io_uring_sqe* entry) {
    const std::size_t bytes = std::min(connection.rest.size(), send_limit_bytes);
    io_uring_prep_send(entry, connection.fd, connection.rest.data(), bytes, MSG_NOSIGNAL | MSG_WAITALL);
  });
}

void UringNetwork::on_send(const RingCompletion& completion) {
  const std::uint32_t slot = completion.tag.slot;
  if (settle(slot)) return;
  Connection& connection = connections_.at(slot);
  const int result = completion.result;
  if (result == -EINTR || result == -EAGAIN) return arm_send(slot);
  if (result <= 0) return end(slot, result == 0 ? EPIPE : -result);
  connection.rest = connection.rest.subspan(static_cast<std::size_t>(result));
  if (!connection.rest.empty()) {
    counts_.partial_sends.add();
    return arm_send(slot);
  }
  connection.sending = false;
  events_.push({.kind = NetworkEventKind::sent, .connection = connections_.id_of(slot)});
}

void UringNetwork::pause(ConnectionId id) {
  Connection* connection = find_open(id);
  if (connection == nullptr || connection->paused) return;
  connection->paused = true;
  events_.withdraw(id, [&](const NetworkEvent& event) {
    if (event.kind != NetworkEventKind::received) return false;
    buffers_.hold(connection->held, event.data);
    return true;
  });
  if (connection->receiving) cancel_receive(ConnectionTable<Connection>::slot_of(id));
}

/// on_receive() starts a new receive, unless the connection is paused.
void UringNetwork::cancel_receive(std::uint32_t slot) {
  const Tag receive = tag_of(TagKind::receive, slot);
  ring_.queue({}, [&](io_uring_sqe* entry) { io_uring_prep_cancel64(entry, receive.packed(), 0); });
}

void UringNetwork::set_on_loan(bool on_loan) {
  is_on_loan_ = on_loan;
  for (std::uint32_t slot = 0; !on_loan && slot < connections_.slots(); ++slot)
    if (const Connection& each = connections_.at(slot); each.receiving && each.receives_on_loan) cancel_receive(slot);
}

void UringNetwork::resume(ConnectionId id) {
  Connection* connection = find_open(id);
  if (connection == nullptr || !connection->paused) return;
  connection->paused = false;
  const std::uint32_t slot = ConnectionTable<Connection>::slot_of(id);
  deliver_held(slot);
  if (connection->peer_ended) return end(slot, connection->error);
  // If the receive that pause() cancelled is still in flight, its completion handler starts the new receive instead.
  if (!connection->receiving) arm_receive(slot);
}

void UringNetwork::close(ConnectionId id) {
  if (find_open(id) == nullptr) return;
  events_.withdraw(id, [&](const NetworkEvent& event) {
    if (event.kind == NetworkEventKind::received) buffer_ring_.recycle(buffers_.index_of(event.data));
    return true;
  });
  end(ConnectionTable<Connection>::slot_of(id), 0);
}

std::optional<Descriptor> UringNetwork::release_listener(std::uint32_t index) {
  Listener& listener = listeners_[index];
  if (!std::exchange(listener.releasing, true))
    ring_.queue({}, [&](io_uring_sqe* entry) {
      io_uring_prep_cancel_fd(entry, listener.socket.get(), IORING_ASYNC_CANCEL_ALL);
    });
  if (listener.accepting != 0 || events_.has(NetworkEventKind::accepted)) return std::nullopt;
  return std::move(listener.socket);
}

std::optional<Descriptor> UringNetwork::release(ConnectionId id, std::string& input) {
  Connection* connection = find_open(id);
  if (connection == nullptr) return Descriptor();
  if (connection->outstanding != 0 || events_.has(NetworkEventKind::received)) return std::nullopt;
  while (!connection->held.empty()) {
    const auto data = buffers_.pop_held(connection->held);
    input.append(reinterpret_cast<const char*>(data.data()), data.size());
    buffer_ring_.recycle(buffers_.index_of(data));
  }
  Descriptor socket(connection->fd);
  events_.push({.kind = NetworkEventKind::closed, .connection = id});
  connections_.release(ConnectionTable<Connection>::slot_of(id));
  return socket;
}

ConnectionId UringNetwork::adopt(Descriptor socket) {
  if (connections_.full()) return ConnectionId::none;
  ::fcntl(socket.get(), F_SETFL, 0);
  const std::uint32_t slot = connections_.add(socket.release());
  arm_receive(slot);
  return connections_.id_of(slot);
}

void UringNetwork::end(std::uint32_t slot, int error) {
  Connection& connection = connections_.at(slot);
  connection.ending = true;
  connection.error = error;
  while (!connection.held.empty()) buffer_ring_.recycle(buffers_.index_of(buffers_.pop_held(connection.held)));
  ++connection.outstanding;
  if (closes_left_ > 0 || connection.has_priority) return shut_down(slot);
  unclosed_.push_back(slot);
}

void UringNetwork::shut_down(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  --closes_left_;
  ::shutdown(connection.fd, SHUT_RDWR);
  // The kernel finds an operation by its tag in a hash table. To cancel by descriptor, it would search all of them.
  const auto cancel = [&](TagKind kind) {
    ++connection.outstanding;
    ring_.queue(tag_of(TagKind::cancel, slot),
                [&](io_uring_sqe* entry) { io_uring_prep_cancel64(entry, tag_of(kind, slot).packed(), 0); });
  };
  if (connection.outstanding > 1) {
    if (connection.dialed != nullptr) cancel(TagKind::connect);
    if (connection.receiving) cancel(TagKind::receive);
    if (connection.sending) cancel(TagKind::send);
  }
  settle(slot);
}

bool UringNetwork::settle(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  --connection.outstanding;
  if (!connection.ending) return false;
  if (connection.outstanding > 0) return true;
  events_.push({.kind = NetworkEventKind::closed, .error = connection.error, .connection = connections_.id_of(slot)});
  ::close(connection.fd);
  connections_.release(slot);
  return true;
}

}  // namespace lockstep::io
