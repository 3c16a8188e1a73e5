// SPDX-License-Identifier: Apache-2.0
#pragma once

/// AdminServer: the node's one HTTP address for operators, on loopback: GET /metrics (Prometheus text),
/// /status, /hash and /snapshot (JSON); a POST of /snapshot asks for a snapshot, and of /cluster/add and the like for
/// another membership. It runs on threads of its own, off the message path, and only reads what the handlers hand out.
/// Requests are bounded in size and time, one a connection, and silent connections do not keep others waiting; a
/// parameter that a page does not take is 400 but for /metrics, anything else 404.

#include <functional>
#include <map>
#include <memory>
#include <string>

#include "base/error.hpp"
#include "runtime/io/endpoint.hpp"

namespace lockstep {

/// What is wanted of the members ("add", ...; empty: what became of the last wish), and its parameters; see
/// server/admin/membership_page.hpp.
using ClusterHandler =
    std::function<std::string(const std::string& verb, const std::map<std::string, std::string>& parameters)>;

/// Called on the server's threads; each must be safe beside the running node.
struct AdminHandlers {
  std::function<std::string()> metrics;
  std::function<std::string()> status;
  std::function<std::string()> hash;
  std::function<std::string(bool ask)> snapshot;  ///< `ask`: for a snapshot, before answering
  ClusterHandler cluster = {};                    ///< empty: the node is no member, and the page is not there
};

class AdminServer {
 public:
  /// Binds and starts to serve. Port 0 lets the kernel choose.
  [[nodiscard]] static Result<std::unique_ptr<AdminServer>> start(const io::Endpoint& at, AdminHandlers handlers);
  ~AdminServer();
  [[nodiscard]] const io::Endpoint& endpoint() const { return endpoint_; }

 private:
  struct Server;
  AdminServer();
  std::unique_ptr<Server> server_;
  io::Endpoint endpoint_;
};

/// One GET of an admin address, body in the result; errors name the address. `timeout_ms` bounds connect and read each.
[[nodiscard]] Result<std::string> admin_get(const io::Endpoint& at, const std::string& path, int timeout_ms);

/// As admin_get, a POST without a body.
[[nodiscard]] Result<std::string> admin_post(const io::Endpoint& at, const std::string& path, int timeout_ms);

/// As parse_endpoint; "http://" before it and a "/" behind it may be there.
[[nodiscard]] Result<io::Endpoint> parse_admin_address(const std::string& text);

}  // namespace lockstep
