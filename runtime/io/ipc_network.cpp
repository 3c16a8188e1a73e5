// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/ipc_network.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <utility>

#include "base/log.hpp"

namespace lockstep::io {

Result<Endpoint> IpcNetwork::listen(const Endpoint& at) {
  const Endpoint bound = LOCKSTEP_TRY(network_.listen(at));
  if (at.is_local) {
    local_listener_ = listeners_;
    path_ = at.host;
  }
  ++listeners_;
  return bound;
}

void IpcNetwork::stop_listening() {
  if (!path_.empty()) ::unlink(std::exchange(path_, {}).c_str());
  network_.stop_listening();
}

std::optional<Descriptor> IpcNetwork::release_listener(std::uint32_t index) {
  if (index == local_listener_) path_.clear();
  return network_.release_listener(index);
}

IpcNetwork::Client* IpcNetwork::find(ConnectionId id) {
  if (id == latest_id_) return latest_;
  const auto found = clients_.find(id);
  if (found == clients_.end()) return nullptr;
  latest_id_ = id;
  return latest_ = &found->second;
}

[[gnu::flatten]] std::span<const NetworkEvent> IpcNetwork::poll() {
  events_.clear();
  wants_poll_ = false;
  if (!closed_.empty()) forget_closed();
  for (const NetworkEvent& event : network_.poll()) take(event);
  for (auto& [id, client] : clients_) {
    if (client.is_closing || transfer(id, client) || !may_sleep_) continue;
    const std::uint32_t events =
        (client.is_paused ? 0 : IpcHeader::wake_on_input) | (client.is_sending ? IpcHeader::wake_on_space : 0);
    if (!client.channel.request_wakeup(events)) continue;
    ++client.wakeups_requested;
    transfer(id, client);
  }
  return events_;
}

[[gnu::noinline]] void IpcNetwork::forget_closed() {
  for (const ConnectionId id : closed_) clients_.erase(id);
  closed_.clear();
  latest_id_ = ConnectionId::none;
  latest_ = nullptr;
}

[[gnu::noinline]] void IpcNetwork::take(const NetworkEvent& event) {
  if (event.kind == NetworkEventKind::accepted && event.listener == local_listener_) return accept(event);
  Client* const client = find(event.connection);
  if (client == nullptr) return events_.push_back(event);
  if (event.kind == NetworkEventKind::closed) {
    // The client's last frames may be requests, or may close its session.
    client->input.resize(IpcChannel::ring_bytes);
    if (!client->is_closing) {
      client->is_closing = true;
      transfer(event.connection, *client);
    }
    events_.push_back(event);
    closed_.push_back(event.connection);
  } else if (event.data.size() <= client->wakeups_requested) {
    client->wakeups_requested -= event.data.size();
  } else {
    close(event.connection);
  }
}

void IpcNetwork::accept(const NetworkEvent& event) {
  const int socket = network_.socket_of(event.connection);
  auto channel = clients_.size() < max_clients
                     ? IpcChannel::offer(socket)
                     : fail(ErrorCode::full, fmt::format("{} are connected; use TCP for more", max_clients));
  if (channel) {
    clients_.emplace(event.connection, Client{std::move(*channel)});
    return events_.push_back(event);
  }
  if (socket >= 0 && logged_errors_.insert(channel.error().message).second)
    log(LogLevel::warning, "io", "cannot accept a shared-memory client: {}", channel.error().message);
  network_.close(event.connection);
}

/// Returns true if it has received input. The caller then polls again, which it need not do after a `sent` event.
bool IpcNetwork::transfer(ConnectionId id, Client& client) {
  if (client.is_sending) {
    client.unsent = client.unsent.subspan(client.channel.write(client.unsent));
    client.is_sending = !client.unsent.empty();
    if (!client.is_sending) events_.push_back({.kind = NetworkEventKind::sent, .connection = id});
  }
  const std::size_t bytes = client.is_paused ? 0 : client.channel.read(client.input);
  if (bytes != 0)
    events_.push_back({.kind = NetworkEventKind::received, .connection = id, .data = {client.input.data(), bytes}});
  wake(id, client);
  if (client.channel.is_corrupt()) close(id);
  return bytes != 0;
}

void IpcNetwork::wake(ConnectionId id, Client& client) {
  if (client.channel.take_wakeup()) IpcChannel::wake(network_.socket_of(id));
}

void IpcNetwork::send(ConnectionId id, std::span<const std::byte> bytes) {
  Client* const client = find(id);
  if (client == nullptr) return network_.send(id, bytes);
  if (client->is_closing) return;
  client->unsent = bytes.subspan(client->channel.write(bytes));
  client->is_sending = wants_poll_ = true;
  wake(id, *client);
}

void IpcNetwork::pause(ConnectionId id) {
  Client* const client = find(id);
  if (client == nullptr) return network_.pause(id);
  client->is_paused = true;
}

void IpcNetwork::resume(ConnectionId id) {
  Client* const client = find(id);
  if (client == nullptr) return network_.resume(id);
  client->is_paused = false;
  wants_poll_ = true;
}

[[gnu::noinline]] void IpcNetwork::close(ConnectionId id) {
  if (Client* const client = find(id)) client->is_closing = true;
  network_.close(id);
}

Endpoints IpcNetwork::endpoints(ConnectionId id) {
  const Endpoint local{.host = "ipc", .is_local = true};
  return is_local(id) ? Endpoints{local, local} : network_.endpoints(id);
}

}  // namespace lockstep::io
