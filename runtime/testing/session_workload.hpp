// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Generates seeded random journals that exercise durable sessions. Clients retry out of order, on other connections
/// and after close. They also acknowledge, resume, close and expire. All requests are recorded so that tests can check
/// the replies.

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "runtime/testing/workload.hpp"

namespace lockstep::testing {

class SessionWorkload {
 public:
  struct Request {
    Op op = Op::reply;
    std::uint64_t worker = 0;
    std::uint64_t a = 0;
    std::uint64_t b = 0;
    int copies = 0;  ///< Times the request was journaled.
  };
  struct Client {
    std::uint64_t session = 0;
    RouteId route = RouteId::none;
    std::uint64_t ack_below = 1;
    std::map<std::uint64_t, Request> requests;
    RouteId secret_of = RouteId::none;  ///< Id of the client's first connection, from which its secret is derived.
    bool open = true;
  };

  explicit SessionWorkload(std::uint64_t seed) : load_(seed) {}

  [[nodiscard]] const MemoryJournal& history() { return load_.history(); }
  [[nodiscard]] const std::vector<Client>& clients() const { return clients_; }

  /// Generates a random batch, which is occasionally empty.
  BatchView random_batch() {
    load_.advance(static_cast<std::int64_t>(load_.below(50)));
    if (load_.below(8) == 0) return load_.seal();
    for (std::uint64_t i = load_.below(24); i > 0; --i) {
      load_.advance(static_cast<std::int64_t>(load_.below(5)));
      step();
    }
    return load_.seal();
  }
  /// Appends an empty batch so that actor messages left over from the previous batch can run.
  BatchView tick() { return load_.seal(); }

 private:
  static constexpr std::uint64_t window = 12;

  RouteId new_route() { return route_id(1, 0, ++connections_); }

  void step() {
    if (clients_.size() < 3 || load_.below(40) == 0) {
      Client& client = clients_.emplace_back();
      client.route = new_route();
      client.session = load_.open_session(secret(client.route), client.route);
      client.secret_of = client.route;
      return;
    }
    Client& client = clients_[load_.below(clients_.size())];
    switch (load_.below(30)) {
      case 0:
        client.route = new_route();
        load_.open_session(secret(client.secret_of), client.route, client.session);
        return;
      case 1:  // A resume with the wrong secret has no effect.
        load_.open_session(secret(client.secret_of) + 1, new_route(), client.session);
        return;
      case 2:
        if (load_.below(3) != 0) return;
        load_.close_session(client.session, load_.below(2) == 0 ? client.route : RouteId::none);
        client.open = false;
        return;
      case 3:  // Try to close the session from a connection that does not own it.
        load_.close_session(client.session, new_route());
        return;
      default:
        return submit(client);
    }
  }

  void submit(Client& client) {
    const std::uint64_t number = client.ack_below + load_.below(window);
    const auto [found, is_new] = client.requests.try_emplace(number);
    Request& request = found->second;
    if (is_new) {
      request.op = static_cast<Op>(load_.below(static_cast<std::uint64_t>(Op::count)));
      request.worker = load_.below(Workload::workers);
      request.a = request.op == Op::reply_long ? load_.below(400)
                  : request.op == Op::alarm    ? load_.below(200)
                                               : load_.below(9);
      request.b = load_.below(Workload::workers);
    }
    ++request.copies;
    load_.add_request(Requester::of_session(client.session), number,
                      static_cast<std::uint32_t>(number - client.ack_below), request.op, request.worker, request.a,
                      request.b);
    if (load_.below(4) == 0) client.ack_below += load_.below(4);
  }

  static std::uint64_t secret(RouteId route) { return std::to_underlying(route) * 31; }

  Workload load_;
  std::vector<Client> clients_;
  std::uint32_t connections_ = 0;
};

}  // namespace lockstep::testing
