// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_endpoints.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <chrono>
#include <map>
#include <set>
#include <string>
#include <type_traits>

#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "base/text_file.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "server/admin/admin_server.hpp"

namespace lockstep::admin_endpoints_test {

using namespace std::chrono_literals;

static_assert(!std::is_default_constructible_v<AdminEndpoint> && !std::is_aggregate_v<AdminEndpoint>);
static_assert(!std::is_constructible_v<AdminEndpoint, std::string_view, std::string_view, AdminEndpoint::Handler>);

/// The paths of each method and role, as SECURITY.md promises them.
const std::map<std::string, std::string> promised{
    {"GET open", "/metrics /livez /readyz /quorumz /proof / /ui /ui/*"},
    {"GET local", "/status /hash /snapshot /cluster"},
    {"GET watch", "/traffic /ui/api/info"},
    {"GET read", "/status?details=yes /hash/actors /principal /cluster/blocked /bundle /bundle/evidence /ui/api/*"},
    {"GET backup", "/backup /backup/log /backup/snapshot /backup/executable"},
    {"POST change",
     "/snapshot /snapshot/saved /clock/accept /upgrade /cluster/add /cluster/promote /cluster/remove /cluster/transfer "
     "/cluster/skip /cluster/resolve /cluster/unban /cluster/unfence /cluster/block /cluster/unblock /cluster/compact "
     "/cluster/save /cluster/dismiss"}};

std::string promised_role(const AdminEndpoint& endpoint) {
  for (const auto& [group, paths] : promised) {
    if (group.starts_with(endpoint.method) && (" " + paths + " ").contains(fmt::format(" {} ", endpoint.path)))
      return group.substr(group.find(' ') + 1);
  }
  FAIL("this test does not list the endpoint");
  return "";
}

std::string token_of(const std::string& name) {
  return "the token of " + name;
}

/// A member's admin server, with one operator for each role, and with a client.
class Server {
 public:
  Server() {
    std::string operators;
    for (const std::string role : {"watch", "read", "backup", "change"})
      operators += fmt::format("may-{0} {1} {0}\n", role, token_id(token_of("may-" + role)));

    config_.admin = "127.0.0.1:0";
    config_.data = directory_.path();
    config_.cluster_node = 1;
    config_.cluster_key = write("key", std::string(32, 'k'));
    config_.admin_operators = write("operators", operators);
    config_.admin_token_file = write("token", token_of("admin"));
    config_.backup_token_file = write("backup.token", token_of("backup"));
    config_.client_credentials = write("credentials", "7 " + token_id(token_of("client")));
    config_.console = [](const HttpRequest&, const std::string&) { return HttpResponse{}; };

    const auto page = [](auto...) { return std::string("{}"); };
    const auto status = [](bool has_details) { return fmt::format(R"({{"details":{}}})", has_details); };
    const auto cluster = [](const std::string&, const auto&, const OperatorName& caller) { return caller.text(); };
    const AdminHandlers handlers{.metrics = page,
                                 .status = status,
                                 .hash = page,
                                 .snapshot = page,
                                 .cluster = cluster,
                                 .actor_hashes = page,
                                 .health = [] { return Symptoms(); },
                                 .accept_clock = page,
                                 .upgrade = page,
                                 .backup = [](const HttpRequest&) { return HttpResponse{}; },
                                 .traffic = page,
                                 .saved_snapshot = page};
    admin_ = must(AdminServer::start(config_, handlers, {.connection = 1h, .crowded = 1h, .response = 1h}));
  }

  HttpResponse ask(std::string_view method, const std::string& target, const std::string& token) {
    return must(send_http_call(
        {.to = admin_->endpoint(), .method = method, .target = target, .token = token, .timeout_ms = 100'000}));
  }
  std::string token(const std::string& name) {
    if (name == "local") return must(read_admin_token(directory_.path() + "/admin.token"));
    return name.empty() ? "" : token_of(name);
  }
  std::string write(const std::string& name, const std::string& text) {
    const std::string path = directory_.path() + "/" + name;
    REQUIRE(write_text_file(path, text, 0600));
    return path;
  }
  Result<void> reload() { return admin_->load_tokens(config_); }

 private:
  const TemporaryDirectory directory_ = must(TemporaryDirectory::create("lockstep-roles"));
  NodeConfig config_;
  std::unique_ptr<AdminServer> admin_;
};

TEST_CASE("each endpoint admits exactly the callers that have its role") {
  const std::map<std::string, std::string> roles_by_caller{{"", ""},
                                                           {"stranger", ""},
                                                           {"client", ""},
                                                           {"may-watch", "watch"},
                                                           {"may-read", "watch read"},
                                                           {"may-backup", "watch backup"},
                                                           {"may-change", "watch change"},
                                                           {"backup", "watch backup"},
                                                           {"admin", "watch read backup change"},
                                                           {"local", "watch read backup change"}};
  Server server;
  for (const AdminEndpoint& endpoint : admin_endpoints()) {
    std::string target(endpoint.path);
    if (target.ends_with('*')) target.back() = 'x';
    CAPTURE(target);
    const std::string role = promised_role(endpoint);
    CHECK((endpoint.open_to == OpenTo::everyone) == (role == "open"));

    for (const auto& [caller, roles] : roles_by_caller) {
      INFO("caller ", std::string(caller));
      const HttpResponse response = server.ask(endpoint.method, target, server.token(caller));
      if (role == "open" || role == "local" || roles.contains(role)) {
        CHECK(std::set{200U, 400U, 410U, 503U}.contains(response.status));  // The handler has answered.
      } else if (roles.empty()) {
        CHECK(response.status == 401);
      } else {
        CHECK(response.status == 403);
        CHECK(response.body.contains(fmt::format("operator {} lacks the role '{}'", caller, role)));
      }
    }
  }
}

TEST_CASE("a request outside the table reaches no handler") {
  Server server;
  for (const auto& [method, target] : {std::pair("POST", "/cluster/blocked"),
                                       {"POST", "/cluster/new"},
                                       {"GET", "/cluster/add"},
                                       {"GET", "/backup/new"},
                                       {"GET", "/ui/api/x/y"},
                                       {"PUT", "/snapshot"}}) {
    CHECK(server.ask(method, target, "").status == 401);
    CHECK(server.ask(method, target, server.token("admin")).status == 404);
  }
}

TEST_CASE("only a caller who may read gets the details of the status") {
  Server server;
  for (const std::string caller : {"", "stranger", "may-watch", "may-backup", "may-change", "may-read"})
    CHECK(server.ask("GET", "/status", server.token(caller)).body.contains(R"("details":true)") ==
          (caller == "may-read"));
}

TEST_CASE("a change has the name of its caller") {
  Server server;
  for (const std::string caller : {"may-change", "admin", "local"})
    CHECK(server.ask("POST", "/cluster/block", server.token(caller)).body == caller);
}

TEST_CASE("a reload revokes an operator, even if a token file is invalid") {
  Server server;
  server.write("operators", "# Nobody\n");
  server.write("token", "short");
  CHECK_FALSE(server.reload());
  CHECK(server.ask("GET", "/traffic", server.token("may-watch")).status == 401);
  CHECK(server.ask("GET", "/traffic", server.token("admin")).status == 200);
}

TEST_CASE("no line is valid for both a client and an operator") {
  const std::string id = token_id("secret");
  const auto as_operators = [](const std::string& line) {
    return parse_credentials(line, "file", CredentialHolders::operators);
  };
  CHECK(must(as_operators("a.b@c " + id + " read,change her laptop")).at(0).label == "her laptop");
  CHECK_FALSE(parse_credentials("alice " + id + " read", "file"));

  for (const std::string& line :
       {"7 " + id + " change", "alice " + id, "alice " + id + " read,", "alice " + id + " root",
        "local " + id + " read", "seventeen-letters " + id + " read", "alice " + certificate_id("der") + " read"})
    CHECK(must_fail(as_operators(line)).message.starts_with("file:1: "));
}

TEST_CASE("a proof is valid only for its key, its nonce and its connection") {
  const auto key_of = [](std::string_view secret) {
    return must(MembershipKey::derive(std::as_bytes(std::span(secret))));
  };
  const std::string public_key = key_of("the key of the cluster").public_key();
  const std::string proof = must(key_of("the key of the cluster").prove("nonce", "binding"));

  CHECK(is_valid_proof(proof, public_key, "nonce", "binding"));
  CHECK_FALSE(is_valid_proof(proof, key_of("the key of another cluster").public_key(), "nonce", "binding"));
  CHECK_FALSE(is_valid_proof(proof, public_key, "other", "binding"));
  CHECK_FALSE(is_valid_proof(proof, public_key, "nonce", "other"));
  CHECK_FALSE(is_valid_proof(must(key_of("the key of the cluster").prove("a b", "c")), public_key, "a", "b c"));
  CHECK_FALSE(is_valid_proof(proof, "", "nonce", "binding"));
  CHECK_FALSE(is_valid_proof(std::string(proof.size(), 'z'), public_key, "nonce", "binding"));
}

}  // namespace lockstep::admin_endpoints_test
