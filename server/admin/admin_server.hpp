// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The node's admin HTTP server. It identifies the caller of each request, checks the caller's role, logs the request,
/// and then runs the handler from admin_endpoints.hpp. Runs on its own threads, off the message path. Requests are
/// limited in size and time.

#include <cstdint>
#include <memory>
#include <optional>
#include <utility>

#include "base/clock.hpp"
#include "base/error.hpp"
#include "runtime/io/sockets.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/admin_endpoints.hpp"
#include "server/admin/audit_log.hpp"
#include "server/admin/http.hpp"
#include "server/config/config.hpp"

namespace lockstep {

class AdminServer {
 public:
  /// Binds `config.admin` and starts serving. Port 0 picks a free port. Also writes an access token for clients on this
  /// host to the data directory (see admin_access.hpp).
  [[nodiscard]] static Result<std::unique_ptr<AdminServer>> start(const NodeConfig& config, AdminHandlers handlers,
                                                                  HttpTimeouts timeouts = {});
  [[nodiscard]] const io::Endpoint& endpoint() const { return endpoint_; }
  [[nodiscard]] Descriptor copy_listener() const { return http_->copy_listener(); }

  /// These two functions read the files named in the [admin] settings. After an error, the file's previous
  /// content stays in use.
  [[nodiscard]] Result<void> load_tokens(const NodeConfig& config) { return access_.load_tokens(config); }
  [[nodiscard]] Result<void> load_certificate(const NodeConfig& config);
  /// Returns the expiry of the certificate in use, in Unix seconds, or 0 without a certificate.
  [[nodiscard]] std::int64_t certificate_expiry_s() const { return certificate_expiry_s_; }

 private:
  AdminServer(AdminSite site, int listener) : site_(std::move(site)), access_(site_.data, listener) {}
  [[nodiscard]] HttpResponse answer(const HttpRequest& request);
  [[nodiscard]] HttpResponse check_and_serve(const HttpRequest& request, const Operator& caller);

  const AdminSite site_;
  AdminAccess access_;
  SystemClock clock_;
  AuditLog audit_{clock_};
  io::Endpoint endpoint_;
  std::int64_t certificate_expiry_s_ = 0;
  std::unique_ptr<HttpServer> http_;  // Destroyed first, because its threads use the other members.
};

}  // namespace lockstep
