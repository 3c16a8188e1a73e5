// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/epoll/epoll_network.hpp"

#include <fcntl.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include <cerrno>

#include "base/clock.hpp"
#include "base/error.hpp"
#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep::io {
namespace {

bool would_block(int error) {
  return error == EAGAIN || error == EWOULDBLOCK;
}

}  // namespace

EpollNetwork::EpollNetwork(int epoll, const ReactorOptions& options, ReactorCounts& counts)
    : epoll_(epoll), options_(options), counts_(counts), connections_(options.max_connections) {}

EpollNetwork::~EpollNetwork() {
  for (std::uint32_t slot = 0; slot < connections_.slots(); ++slot) {
    if (connections_.at(slot).fd >= 0) ::close(connections_.at(slot).fd);
  }
}

Result<void> EpollNetwork::start() {
  LOCKSTEP_TRY(buffers_.map(options_.receive_buffers, options_.receive_buffer_bytes));
  for (std::uint32_t index = buffers_.count(); index > 0; --index) free_buffers_.push_back(index - 1);
  return {};
}

Result<Endpoint> EpollNetwork::listen(const Endpoint& at) {
  auto listening = LOCKSTEP_TRY(open_listener(at));
  const int fd = listening.socket.get();
  ::fcntl(fd, F_SETFL, O_NONBLOCK);
  const std::uint64_t tag = Tag{TagKind::accept, 0, static_cast<std::uint32_t>(listeners_.size())}.packed();
  epoll_event interest{EPOLLIN, {.u64 = tag}};
  if (::epoll_ctl(epoll_, EPOLL_CTL_ADD, fd, &interest) != 0) return system_failure("listen", "on " + at.text(), errno);
  listeners_.push_back(std::move(listening.socket));
  return listening.bound;
}

Result<ConnectionId> EpollNetwork::connect(const Endpoint& to) {
  if (connections_.full())
    return fail(ErrorCode::full, "connect to " + to.text() + ": all " + std::to_string(options_.max_connections) +
                                     " connections are in use");
  auto dialer = LOCKSTEP_TRY(open_dialer(to, SOCK_NONBLOCK));
  const int done = ::connect(dialer.socket.get(), reinterpret_cast<const sockaddr*>(&dialer.to), dialer.to_bytes);
  if (done != 0 && errno != EINPROGRESS) return system_failure("connect", "to " + to.text(), errno);
  const std::uint32_t slot = connections_.add(dialer.socket.release());
  const ConnectionId id = connections_.id_of(slot);
  connections_.at(slot).dialing = true;
  watch(slot);
  return id;
}

void EpollNetwork::finish_connect(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  int error = 0;
  socklen_t bytes = sizeof error;
  if (::getsockopt(connection.fd, SOL_SOCKET, SO_ERROR, &error, &bytes) != 0) error = errno;
  if (error != 0) return end(slot, error);
  connection.dialing = false;
  events_.push({.kind = NetworkEventKind::connected, .connection = connections_.id_of(slot)});
  watch(slot);
}

void EpollNetwork::stop_listening() {
  for (Descriptor& listener : listeners_) listener.reset();
  backoff_until_ns_ = INT64_MAX;
}

std::span<const NetworkEvent> EpollNetwork::poll() {
  const auto events = events_.take([&](auto data) { free_buffers_.push_back(buffers_.index_of(data)); });
  if (!free_buffers_.empty()) {
    for (const std::uint32_t slot : starved_) {
      if (connections_.at(slot).fd >= 0) watch(slot);
    }
    starved_.clear();
  }
  return events;
}

void EpollNetwork::on_ready(Tag tag, std::uint32_t readiness) {
  if (tag.kind == TagKind::accept) {
    if (listeners_[tag.slot].is_open()) accept_some(tag.slot);
    return;
  }
  Connection& connection = connections_.at(tag.slot);
  if (connection.fd < 0 || !tag.matches(connection.generation)) return;
  if (connection.dialing) return finish_connect(tag.slot);
  if ((readiness & EPOLLOUT) != 0 && connection.sending) send_some(tag.slot);
  if (connection.fd < 0 || !tag.matches(connection.generation)) return;
  if ((connection.watched & EPOLLIN) != 0) {
    receive_some(tag.slot);
  } else if ((readiness & (EPOLLHUP | EPOLLERR)) != 0) {
    // epoll keeps reporting a hangup or error even while reading is paused. Deregister the socket to avoid a busy loop.
    ::epoll_ctl(epoll_, EPOLL_CTL_DEL, connection.fd, nullptr);
    connection.registered = false;
    connection.watched = 0;
    if (connection.sending) end(tag.slot, ECONNRESET);
  }
}

void EpollNetwork::accept_some(std::uint32_t listener) {
  for (int i = 0; i < accepts_per_poll; ++i) {
    const int fd = ::accept4(listeners_[listener].get(), nullptr, nullptr, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd >= 0) {
      add_connection(fd, listener);
      continue;
    }
    if (would_block(errno)) return;
    if (!is_accept_retryable(errno)) return pause_listener(listener);
  }
}

void EpollNetwork::pause_listener(std::uint32_t listener) {
  log(LogLevel::warning, "io", "{}; accepting again in {} ms", system_error("accept", "a connection", errno).message,
      accept_pause_ns / 1'000'000);
  counts_.accept_pauses.add();
  epoll_event interest{0, {.u64 = Tag{TagKind::accept, 0, listener}.packed()}};
  ::epoll_ctl(epoll_, EPOLL_CTL_MOD, listeners_[listener].get(), &interest);
  backoff_until_ns_ = SystemClock().steady_ns() + accept_pause_ns;
}

void EpollNetwork::resume_listeners(std::int64_t steady_ns) {
  if (steady_ns < backoff_until_ns_) return;
  backoff_until_ns_ = INT64_MAX;
  for (std::uint32_t listener = 0; listener < listeners_.size(); ++listener) {
    epoll_event interest{EPOLLIN, {.u64 = Tag{TagKind::accept, 0, listener}.packed()}};
    ::epoll_ctl(epoll_, EPOLL_CTL_MOD, listeners_[listener].get(), &interest);
  }
}

void EpollNetwork::add_connection(int fd, std::uint32_t listener) {
  if (connections_.full()) {
    counts_.rejected_connections.add();
    ::close(fd);
    return;
  }
  const std::uint32_t slot = connections_.add(fd);
  events_.push({.kind = NetworkEventKind::accepted, .listener = listener, .connection = connections_.id_of(slot)});
  watch(slot);
}

void EpollNetwork::watch(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  const std::uint32_t wanted =
      connection.dialing ? EPOLLOUT : (connection.paused ? 0u : EPOLLIN) | (connection.rest.empty() ? 0u : EPOLLOUT);
  if (connection.registered && connection.watched == wanted) return;
  epoll_event interest{wanted, {.u64 = Tag{TagKind::receive, connection.generation, slot}.packed()}};
  const int operation = connection.registered ? EPOLL_CTL_MOD : EPOLL_CTL_ADD;
  if (::epoll_ctl(epoll_, operation, connection.fd, &interest) != 0) return end(slot, errno);
  connection.registered = true;
  connection.watched = wanted;
}

void EpollNetwork::receive_some(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  if (free_buffers_.empty()) {
    counts_.buffer_shortages.add();
    epoll_event interest{connection.watched & ~EPOLLIN,
                         {.u64 = Tag{TagKind::receive, connection.generation, slot}.packed()}};
    ::epoll_ctl(epoll_, EPOLL_CTL_MOD, connection.fd, &interest);
    connection.watched &= ~EPOLLIN;
    starved_.push_back(slot);
    return;
  }
  const std::uint32_t index = free_buffers_.back();
  const std::span<std::byte> buffer = buffers_.buffer(index);
  const ssize_t got = ::recv(connection.fd, buffer.data(), buffer.size(), 0);
  if (got > 0) {
    free_buffers_.pop_back();
    events_.push({.kind = NetworkEventKind::received,
                  .connection = connections_.id_of(slot),
                  .data = buffer.first(static_cast<std::size_t>(got))});
  } else if (got == 0) {
    end(slot, 0);
  } else if (!would_block(errno) && errno != EINTR) {
    end(slot, errno);
  }
}

void EpollNetwork::send(ConnectionId id, std::span<const std::byte> bytes) {
  Connection* connection = connections_.find(id);
  if (connection == nullptr) return;
  LOCKSTEP_ASSERT(!connection->sending, "a connection must have at most one send in flight");
  connection->sending = true;
  connection->rest = bytes;
  send_some(ConnectionTable<Connection>::slot_of(id));
}

std::size_t EpollNetwork::try_send(ConnectionId id, const SendParts& parts) {
  const Connection* const connection = connections_.find(id);
  if (connection == nullptr) return 0;
  LOCKSTEP_ASSERT(!connection->sending, "a connection must have at most one send in flight");
  return send_without_waiting(connection->fd, parts);
}

void EpollNetwork::send_some(std::uint32_t slot) {
  Connection& connection = connections_.at(slot);
  while (!connection.rest.empty()) {
    const ssize_t put = ::send(connection.fd, connection.rest.data(), connection.rest.size(), MSG_NOSIGNAL);
    if (put >= 0) {
      connection.rest = connection.rest.subspan(static_cast<std::size_t>(put));
      if (!connection.rest.empty()) counts_.partial_sends.add();
      continue;
    }
    if (errno == EINTR) continue;
    if (!would_block(errno)) return end(slot, errno);
    break;
  }
  if (connection.rest.empty()) {
    connection.sending = false;
    events_.push({.kind = NetworkEventKind::sent, .connection = connections_.id_of(slot)});
  }
  watch(slot);
}

void EpollNetwork::pause(ConnectionId id) {
  Connection* connection = connections_.find(id);
  if (connection == nullptr || connection->paused) return;
  connection->paused = true;
  events_.withdraw(id, [&](const NetworkEvent& event) {
    if (event.kind != NetworkEventKind::received) return false;
    buffers_.hold(connection->held, event.data);
    return true;
  });
  watch(ConnectionTable<Connection>::slot_of(id));
}

void EpollNetwork::resume(ConnectionId id) {
  Connection* connection = connections_.find(id);
  if (connection == nullptr || !connection->paused) return;
  connection->paused = false;
  while (!connection->held.empty()) {
    const auto data = buffers_.pop_held(connection->held);
    events_.push({.kind = NetworkEventKind::received, .connection = id, .data = data});
  }
  watch(ConnectionTable<Connection>::slot_of(id));
}

void EpollNetwork::close(ConnectionId id) {
  if (connections_.find(id) == nullptr) return;
  events_.withdraw(id, [&](const NetworkEvent& event) {
    if (event.kind == NetworkEventKind::received) free_buffers_.push_back(buffers_.index_of(event.data));
    return true;
  });
  end(ConnectionTable<Connection>::slot_of(id), 0);
}

std::optional<Descriptor> EpollNetwork::release_listener(std::uint32_t index) {
  if (events_.has(NetworkEventKind::accepted)) return std::nullopt;
  ::epoll_ctl(epoll_, EPOLL_CTL_DEL, listeners_[index].get(), nullptr);
  return std::move(listeners_[index]);
}

std::optional<Descriptor> EpollNetwork::release(ConnectionId id, std::string& input) {
  Connection* connection = connections_.find(id);
  if (connection == nullptr) return Descriptor();
  ::epoll_ctl(epoll_, EPOLL_CTL_DEL, connection->fd, nullptr);
  while (!connection->held.empty()) {
    const auto data = buffers_.pop_held(connection->held);
    input.append(reinterpret_cast<const char*>(data.data()), data.size());
    free_buffers_.push_back(buffers_.index_of(data));
  }
  Descriptor socket(connection->fd);
  events_.push({.kind = NetworkEventKind::closed, .connection = id});
  connections_.release(ConnectionTable<Connection>::slot_of(id));
  return socket;
}

ConnectionId EpollNetwork::adopt(Descriptor socket) {
  if (connections_.full()) return ConnectionId::none;
  ::fcntl(socket.get(), F_SETFL, O_NONBLOCK);
  const std::uint32_t slot = connections_.add(socket.release());
  const ConnectionId id = connections_.id_of(slot);
  watch(slot);
  return id;
}

void EpollNetwork::end(std::uint32_t slot, int error) {
  Connection& connection = connections_.at(slot);
  while (!connection.held.empty()) free_buffers_.push_back(buffers_.index_of(buffers_.pop_held(connection.held)));
  events_.push({.kind = NetworkEventKind::closed, .error = error, .connection = connections_.id_of(slot)});
  ::close(connection.fd);
  connections_.release(slot);
}

}  // namespace lockstep::io
