// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_server.hpp"

#include <arpa/inet.h>
#include <doctest/doctest.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <chrono>
#include <filesystem>
#include <stdexcept>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "base/metrics.hpp"
#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/io/testing/test_authority.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/admin_client.hpp"
#include "server/admin/http.hpp"
#include "server/admin/metrics.hpp"

namespace lockstep::admin_server_test {

using namespace std::chrono_literals;

/// A client's wait only detects a hang. The server's timeouts are longer, so they cannot end that wait.
constexpr int patience_ms = 100'000;
constexpr HttpTimeouts no_timeouts{.connection = 1h, .crowded = 1h, .response = 1h};

const std::string& token_directory() {
  static const struct Directory {
    std::string path = make_temporary_directory("lockstep-admin").value();
    ~Directory() { std::filesystem::remove_all(path); }
  } directory;
  return directory.path;
}

Result<std::unique_ptr<AdminServer>> start_server(const io::Endpoint& at, const AdminHandlers& handlers,
                                                  HttpTimeouts timeouts = no_timeouts) {
  NodeConfig config;
  config.admin = at.text();
  config.data = token_directory();
  return AdminServer::start(config, handlers, timeouts);
}

TEST_CASE("the admin server rejects unknown paths and parameters") {
  auto server = start_server({}, {.metrics = [] { return std::string("m"); },
                                  .status = [](bool) { return std::string("{}"); },
                                  .hash = [] { return std::string("[]"); },
                                  .snapshot = [](bool ask) { return std::string(ask ? "requested" : "looked"); }});
  REQUIRE(server.has_value());
  CHECK(admin_get((*server)->endpoint(), "/metrics", patience_ms).value() == "m");
  CHECK(admin_get((*server)->endpoint(), "/status", patience_ms).value() == "{}");
  CHECK(admin_get((*server)->endpoint(), "/hash", patience_ms).value() == "[]");
  CHECK(admin_get((*server)->endpoint(), "/snapshot", patience_ms).value() == "looked");
  CHECK(admin_post((*server)->endpoint(), "/snapshot", patience_ms).value() == "requested");
  CHECK(must_fail(admin_get((*server)->endpoint(), "/etc/passwd", patience_ms)).message.contains("404"));
  CHECK(admin_get((*server)->endpoint(), "/metrics?module=node", patience_ms).has_value());
  CHECK(must_fail(admin_get((*server)->endpoint(), "/hash?at=5", patience_ms)).message.contains("400"));
}

/// Opens a connection, sends `sent` and leaves the connection idle.
int idle_client(const io::Endpoint& to, const std::string& sent, in_addr_t from = INADDR_LOOPBACK) {
  const int client = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  sockaddr_in at{};
  at.sin_family = AF_INET;
  at.sin_addr.s_addr = htonl(from);
  REQUIRE(::bind(client, reinterpret_cast<const sockaddr*>(&at), sizeof at) == 0);

  at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  at.sin_port = htons(to.port);
  REQUIRE(::connect(client, reinterpret_cast<const sockaddr*>(&at), sizeof at) == 0);
  REQUIRE(::send(client, sent.data(), sent.size(), 0) == static_cast<ssize_t>(sent.size()));
  return client;
}

/// Starts a server whose /hash throws and whose /cluster echoes the request.
std::unique_ptr<AdminServer> echo_server(const io::Endpoint& at = {}, HttpTimeouts timeouts = no_timeouts) {
  const auto page = [](auto...) { return std::string("x"); };
  const auto broken = []() -> std::string { throw std::runtime_error("broken"); };
  const auto echo = [](std::string text, const std::map<std::string, std::string>& parameters, const OperatorName&) {
    for (const auto& [name, value] : parameters) text += "," + name + "=" + value;
    return text;
  };
  return start_server(at, {page, page, broken, page, echo}, timeouts).value();
}

/// Returns the bytes that a client sends before it goes idle, one subcase each.
std::string sent_before_idling() {
  std::string sent;
  SUBCASE("the client sends nothing") {}
  SUBCASE("the client stalls in the middle of a request") {
    sent = "GET /sta";
  }
  SUBCASE("the client stays connected after a complete request") {
    sent = "GET /status HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive\r\n\r\n";
  }
  return sent;
}

TEST_CASE("idle connections do not delay other requests") {
  auto server = echo_server();
  const std::string sent = sent_before_idling();
  std::vector<int> quiet;
  for (int i = 0; i < 20; ++i) quiet.push_back(idle_client(server->endpoint(), sent));
  CHECK(admin_get(server->endpoint(), "/status", patience_ms).value_or("") == "x");
  for (const int client : quiet) ::close(client);
}

bool becomes_readable(const Descriptor& client, int timeout_ms) {
  pollfd polled{client.get(), POLLIN, 0};
  return ::poll(&polled, 1, timeout_ms) == 1;
}

/// Three clients that never complete a request.
struct SlowClients {
  explicit SlowClients(const io::Endpoint& to)
      : silent(idle_client(to, "")),
        in_body(idle_client(to, "POST /snapshot HTTP/1.0\r\nContent-Length: 4000\r\n\r\n")),
        in_header(idle_client(to, "GET /status HTTP/1.0\r\nX-Slow: ")) {}

  void send_one_byte() const {
    for (const Descriptor* client : {&in_body, &in_header}) ::send(client->get(), "a", 1, MSG_NOSIGNAL);
  }

  Descriptor silent;
  Descriptor in_body;
  Descriptor in_header;
};

TEST_CASE("slow and silent clients delay no other request, and stay connected before the timeout") {
  const auto server = echo_server();
  const SlowClients slow(server->endpoint());
  for (int i = 0; i < 20; ++i) {
    slow.send_one_byte();
    CHECK(admin_get(server->endpoint(), "/status", patience_ms).value_or("") == "x");
  }
  for (const Descriptor* client : {&slow.silent, &slow.in_body, &slow.in_header})
    CHECK_FALSE(becomes_readable(*client, 0));
}

TEST_CASE("a client gets a thread only once the header of its request, or its first TLS record, is complete") {
  const auto server = echo_server();
  const auto count_threads = [] {
    return std::ranges::distance(std::filesystem::directory_iterator("/proc/self/task"));
  };
  const auto earlier_threads = count_threads();

  std::vector<Descriptor> clients;
  for (int i = 0; i != 20; ++i) {
    clients.emplace_back(idle_client(server->endpoint(), "\x16\x03\x01\x01\x01 unfinished"));
    clients.emplace_back(idle_client(server->endpoint(), "GET /status HTTP/1.0\r\nA: b\r\n"));
  }
  CHECK(admin_get(server->endpoint(), "/status", patience_ms).value_or("") == "x");
  CHECK(count_threads() <= earlier_threads + 1);
  for (const Descriptor& client : clients) CHECK_FALSE(becomes_readable(client, 0));

  for (const char* const part : {"\r", "\n"}) ::send(clients.back().get(), part, 1, MSG_NOSIGNAL);
  std::string status(12, ' ');
  ::recv(clients.back().get(), status.data(), status.size(), MSG_WAITALL);
  CHECK(status == "HTTP/1.1 200");
}

TEST_CASE("slow and silent clients are disconnected at the timeout, even if they keep sending") {
  static_assert(HttpTimeouts{}.connection == 2s);
  const auto server = echo_server({}, {.connection = 300ms, .crowded = 1h});
  const SlowClients slow(server->endpoint());
  constexpr int pause_ms = 50;
  for (int waited_ms = 0; !becomes_readable(slow.in_header, pause_ms); waited_ms += pause_ms) {
    REQUIRE(waited_ms < patience_ms);
    slow.send_one_byte();
  }
  for (const Descriptor* client : {&slow.silent, &slow.in_body, &slow.in_header}) {
    REQUIRE(becomes_readable(*client, patience_ms));
    char byte = 0;
    CHECK(::recv(client->get(), &byte, 1, 0) <= 0);
  }
}

TEST_CASE("a connection beyond the limit waits until another one closes") {
  const auto server = echo_server();
  std::vector<Descriptor> idle;
  for (int i = 0; i < 64; ++i) idle.emplace_back(idle_client(server->endpoint(), ""));
  const Descriptor waiting(idle_client(server->endpoint(), "GET /status HTTP/1.0\r\n\r\n"));
  CHECK_FALSE(becomes_readable(waiting, 100));
  idle.pop_back();
  REQUIRE(becomes_readable(waiting, patience_ms));
  char byte = 0;
  CHECK(::recv(waiting.get(), &byte, 1, 0) == 1);
}

TEST_CASE("a listen queue full of stalled clients does not lock out an operator") {
  const auto server = echo_server({}, {.connection = 1h});
  std::vector<Descriptor> idle;
  for (int i = 0; i < 640; ++i) idle.emplace_back(idle_client(server->endpoint(), i % 4 == 0 ? "GET /sta" : ""));
  CHECK(admin_get(server->endpoint(), "/status", patience_ms).value_or("") == "x");
}

TEST_CASE("a flood from one address does not evict a slow operator at another, even if their input is equal") {
  const auto server = echo_server({}, {.connection = 1h, .crowded = 0ms});
  std::vector<Descriptor> strangers;
  for (int i = 0; i != 100; ++i) strangers.emplace_back(idle_client(server->endpoint(), ""));
  const Descriptor client(idle_client(server->endpoint(), "", INADDR_LOOPBACK + 1));
  for (int i = 0; i != 200; ++i) strangers.emplace_back(idle_client(server->endpoint(), ""));

  REQUIRE(becomes_readable(strangers[200], patience_ms));
  CHECK_FALSE(becomes_readable(client, 0));
}

TEST_CASE("strangers without TLS do not evict an operator during its TLS handshake") {
  const io::TlsFiles files = testing::TestAuthority(token_directory(), "ca").issue("node");
  NodeConfig config;
  config.admin = io::Endpoint{}.text();
  config.data = token_directory();
  config.admin_certificate = files.certificate;
  config.admin_certificate_key = files.key;
  const auto page = [](auto...) { return std::string("x"); };
  const auto server = must(AdminServer::start(config, {page, page, page, page}, {.connection = 1h, .crowded = 0ms}));

  const std::string first_record("\x16\x03\x01\x00\x01\x01", 6);
  for (const char* const input : {"", "GET /sta", "POST /snapshot HTTP/1.0\r\nContent-Length: 9\r\n\r\n"}) {
    std::vector<Descriptor> strangers;
    for (int i = 0; i != 100; ++i) strangers.emplace_back(idle_client(server->endpoint(), input));
    const Descriptor client(idle_client(server->endpoint(), first_record));
    for (int i = 0; i != 200; ++i) strangers.emplace_back(idle_client(server->endpoint(), input));

    REQUIRE(becomes_readable(strangers[200], patience_ms));
    CHECK_FALSE(becomes_readable(client, 0));
  }
}

TEST_CASE("strangers that read slowly neither lock out a probe nor interrupt an operator") {
  const std::string large(32 << 20, 'a');  // More than the sockets can buffer.
  const auto page = [](auto...) { return std::string(8 << 20, 'a'); };
  const auto server =
      must(start_server({}, {.metrics = page, .status = page, .hash = [&] { return large; }, .snapshot = {}},
                        {.connection = 1h, .response = 1h}));
  const std::string token = must(read_admin_token(token_directory() + "/admin.token"));
  const auto get = [&](const std::string& path, const std::string& fields) {
    Descriptor client(idle_client(server->endpoint(), "GET " + path + " HTTP/1.0\r\n" + fields + "\r\n"));
    REQUIRE(becomes_readable(client, patience_ms));
    return client;
  };

  std::vector<Descriptor> strangers;
  for (int i = 0; i < 40; ++i) strangers.push_back(get("/metrics", ""));
  const Descriptor reader = get("/hash", "Authorization: Bearer " + token + "\r\n");
  for (int i = 0; i < 80; ++i) strangers.push_back(get("/metrics", ""));

  std::vector<char> response(large.size());
  CHECK(::recv(reader.get(), response.data(), response.size(), MSG_WAITALL) == std::ssize(large));
}

TEST_CASE("a request is rejected if the log could not hold all of its parameters") {
  const auto server = echo_server();
  const std::string padded = "/cluster/add?a=" + std::string(6200, 'x') + "&hidden=1";
  CHECK(must_fail(admin_post(server->endpoint(), padded, patience_ms)).message.contains("414"));
}

TEST_CASE("the admin server decodes parameters and reports errors by status code") {
  const auto server = echo_server();
  const auto reply_to = [&](const std::string& request, const std::string& form = "") {
    const std::string headers =
        "Authorization: Bearer " + must(read_admin_token(token_directory() + "/admin.token")) +
        "\r\nHost: localhost\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: " +
        std::to_string(form.size());
    const Descriptor client(idle_client(server->endpoint(), request + " HTTP/1.1\r\n" + headers + "\r\n\r\n" + form));
    char reply[1024] = {};
    REQUIRE(::recv(client.get(), reply, sizeof reply - 1, MSG_WAITALL) > 0);
    return std::string(reply);
  };
  CHECK(reply_to("POST /cluster/add?a=%5B+1&b", "c=%3A+2&d").ends_with("add,a=[ 1,b=,c=: 2,d="));
  CHECK(reply_to("POST /cluster/add?a=1&a=2").starts_with("HTTP/1.1 400"));
  CHECK(reply_to("POST /cluster/add?a=1", "a=1").starts_with("HTTP/1.1 400"));
  CHECK(reply_to("POST /cluster/Add").starts_with("HTTP/1.1 404"));
  CHECK(reply_to("POST /status").starts_with("HTTP/1.1 404"));
  CHECK(reply_to("POST /snapshot", std::string(4096, 'a')).starts_with("HTTP/1.1 200"));
  CHECK(reply_to("POST /snapshot", std::string(4097, 'a')).starts_with("HTTP/1.1 413"));
  CHECK(reply_to("GET /hash").starts_with("HTTP/1.1 500"));
  CHECK(reply_to("HEAD /status").starts_with("HTTP/1.1 200"));
}

TEST_CASE("the admin server rejects invalid and oversized requests") {
  const auto server = echo_server();
  const auto reply_to = [&](const std::string& request) {
    const Descriptor client(idle_client(server->endpoint(), request));
    char reply[1024] = {};
    REQUIRE(::recv(client.get(), reply, sizeof reply - 1, MSG_WAITALL) > 0);
    return std::string(reply);
  };
  const std::string get = "GET /st%61tus HTTP/1.1\r\nHost: localhost\r\n";
  const std::string chunked = get + "Transfer-Encoding: chunked\r\n\r\n";
  CHECK(reply_to("nonsense\r\n\r\n").starts_with("HTTP/1.1 400"));
  CHECK(reply_to(get + "Cookie: " + std::string(30'000, 'a') + "\r\n\r\n").ends_with("\r\n\r\nx"));
  CHECK(reply_to(get + "Cookie: " + std::string(70'000, 'a') + "\r\n\r\n").starts_with("HTTP/1.1 431"));
  std::string many_fields = get;
  for (int i = 0; i < 12'000; ++i) many_fields += "a: b\r\n";
  CHECK(reply_to(many_fields + "\r\n").starts_with("HTTP/1.1 431"));
  CHECK(reply_to(get + "Content-Length: 99999999999\r\n\r\n").starts_with("HTTP/1.1 413"));
  CHECK(reply_to(chunked + "1\r\na\r\n0\r\n\r\n").starts_with("HTTP/1.1 200"));
  CHECK(reply_to(chunked + "1001\r\n").starts_with("HTTP/1.1 413"));
  CHECK(reply_to(chunked + "1;" + std::string(70'000, 'a')).starts_with("HTTP/1.1 413"));
  CHECK(reply_to(get + "Expect: 100-continue\r\n\r\n").starts_with("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200"));
  CHECK(reply_to("HEAD /status HTTP/1.0\r\n\r\n").ends_with("\r\n\r\n"));
}

TEST_CASE("the admin server checks the authority of a request, and dates its response") {
  const auto server = echo_server();
  const std::pair<std::string, std::string> statuses[] = {
      {"/status HTTP/1.1\r\nHost: [::1]:9000", "200"},
      {"/status HTTP/1.1", "400"},
      {"/status HTTP/1.1\r\nHost:", "400"},
      {"/status HTTP/1.1\r\nHost: localhost:x", "400"},
      {"/status HTTP/1.1\r\nHost: localhost\r\nHost: evil", "400"},
      {"http://localhost:9000/status HTTP/1.1\r\nHost: evil", "200"},
      {"http://evil/status HTTP/1.1\r\nHost: localhost", "403"},
      {"http://localhost@evil/status HTTP/1.1\r\nHost: localhost", "400"}};
  for (const auto& [request, status] : statuses) {
    const Descriptor client(idle_client(server->endpoint(), "GET " + request + "\r\n\r\n"));
    std::string reply(1024, '\0');
    REQUIRE(::recv(client.get(), reply.data(), reply.size(), MSG_WAITALL) > 0);

    CAPTURE(request);
    CHECK(reply.starts_with("HTTP/1.1 " + status));
    CHECK(reply.contains("\r\nDate: "));
  }
}

TEST_CASE("the admin client escapes its request and receives a large response") {
  CHECK(admin_post(echo_server()->endpoint(), "/cluster/add?a=[::1]:7 +\r\n", patience_ms).value_or("") ==
        "add,a=[::1]:7 +\r\n");
  const std::string large(8 << 20, 'a');
  const auto server =
      must(start_server({}, {.metrics = [&] { return large; }, .status = {}, .hash = {}, .snapshot = {}}));
  CHECK((admin_get(server->endpoint(), "/metrics", patience_ms).value_or("") == large));
}

TEST_CASE("a response outlasts the timeout of its connection while the client reads it") {
  const std::string large(64 << 20, 'a');  // More than the sockets can buffer.
  const AdminHandlers handlers{.metrics = [&] { return large; }, .status = {}, .hash = {}, .snapshot = {}};
  const auto server = must(start_server({}, handlers, {.connection = 1s, .crowded = 1h, .response = 1h}));
  std::size_t received = 0;
  // A busy host may not even start the response in time.
  while (received == 0) {
    const Descriptor reader(idle_client(server->endpoint(), "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"));
    const Descriptor silent(idle_client(server->endpoint(), ""));
    REQUIRE(becomes_readable(silent, patience_ms));  // The later connection has timed out.
    std::vector<char> part(1 << 20);
    for (ssize_t bytes = 0; (bytes = ::recv(reader.get(), part.data(), part.size(), 0)) > 0;)
      received += static_cast<std::size_t>(bytes);
  }
  CHECK(received > large.size());
}

TEST_CASE("the admin client gives up on a server that does not answer") {
  const auto silent = must(io::open_listener({"127.0.0.1", 0}));
  for (const bool uses_tls : {false, true})
    check_error(admin_get({silent.bound, uses_tls}, "/status", 50), ErrorCode::incomplete, "timed out");
}

TEST_CASE("the admin server listens on a host name and on IPv6") {
  CHECK(admin_post(echo_server({"localhost", 0})->endpoint(), "/snapshot", patience_ms).has_value());
  const bool has_ipv6 = io::open_listener({"::1", 0}).has_value();
  if (has_ipv6) CHECK(admin_post(echo_server({"::1", 0})->endpoint(), "/snapshot", patience_ms).has_value());
}

TEST_CASE("idle connections do not delay shutdown") {
  auto server = echo_server();
  const std::string sent = sent_before_idling();
  const int client = idle_client(server->endpoint(), sent);
  // The server accepts connections in order, so this reply shows that it has accepted the idle one.
  REQUIRE(admin_get(server->endpoint(), "/status", patience_ms).has_value());
  server.reset();
  char reply[1024];
  CHECK(::recv(client, reply, sizeof reply, MSG_WAITALL) < std::ssize(reply));  // The connection has ended.
  ::close(client);
}

TEST_CASE("binding to an address in use fails and reports the address") {
  const auto page = [] { return std::string(); };
  const auto flagged = [](bool) { return std::string(); };
  const auto first = start_server({}, {page, flagged, page, flagged});
  REQUIRE(first.has_value());
  const auto second = start_server((*first)->endpoint(), {page, flagged, page, flagged});
  REQUIRE_FALSE(second.has_value());
  CHECK(second.error().code == ErrorCode::busy);
  CHECK(second.error().message.find((*first)->endpoint().text()) != std::string::npos);
}

TEST_CASE("an unreachable admin address yields ErrorCode::incomplete") {
  check_error(admin_get(io::Endpoint{"127.0.0.1", 1}, "/status", 500), ErrorCode::incomplete, "127.0.0.1:1");
}

TEST_CASE("an HTTPS call loads its certificates before it connects") {
  const HttpCall call{.to = {"127.0.0.1", 1}, .uses_tls = true, .ca_file = "/nonexistent.pem", .target = "/status"};
  check_error(send_http_call(call), ErrorCode::usage, "/nonexistent.pem");
}

TEST_CASE("parse_endpoint accepts only HOST:PORT") {
  CHECK(parse_endpoint("127.0.0.1:7070")->port == 7070);
  CHECK(parse_endpoint(":0")->host == "127.0.0.1");
  CHECK(parse_endpoint("[::1]:80")->host == "::1");
  for (const char* address : {"[::1]:80", "127.0.0.1:80", "example.org:80"})
    CHECK(parse_endpoint(address)->text() == address);
  for (const char* bad : {"", "7070", "host:", "host:70700", "host:7x", "a b:1", "/tmp:1", "host:010", "host:00"}) {
    CHECK(must_fail(parse_endpoint(bad)).message.contains("HOST:PORT"));
  }
}

TEST_CASE("out-of-range ports are rejected and loopback hosts are recognized") {
  CHECK(parse_endpoint("127.0.0.1:65535")->port == 65535);
  for (const char* bad : {"127.0.0.1:65536", "127.0.0.1:99999", ":99999999999999999999"}) {
    CHECK(must_fail(parse_endpoint(bad)).message.contains("port must be 0..65535"));
  }
  for (const char* here : {"127.0.0.1", "127.1.2.3", "::1", "localhost"}) CHECK(is_loopback({here, 1}));
  for (const char* there : {"0.0.0.0", "10.0.0.1", "127.evil.example", "::", "example.org", "128.0.0.1"})
    CHECK_FALSE(is_loopback({there, 1}));
}

TEST_CASE("samples are formatted as Prometheus text") {
  const std::string text =
      prometheus_text({{Sample::Kind::counter, "lockstep_records_total", "Records stamped.", 3, {}},
                       {Sample::Kind::gauge, "lockstep_agent_busy", "x", 1, {{"agent", "a"}}},
                       {Sample::Kind::gauge, "lockstep_agent_busy", "x", 2, {{"agent", "b"}}}});
  CHECK(text.find("# TYPE lockstep_records_total counter\nlockstep_records_total 3") != std::string::npos);
  CHECK(text.find("lockstep_agent_busy{agent=\"b\"} 2") != std::string::npos);
  CHECK(prometheus_text({{Sample::Kind::gauge, "g", "Help.", 0.5, {{"a", "\\\"\n"}, {"b", ""}}}}) ==
        "# HELP g Help.\n# TYPE g gauge\n"
        R"(g{a="\\\"\n",b=""} 0.5)"
        "\n");
  LatencyHistogram part;
  part.add(20'000);
  const std::string summed = prometheus_text({{Sample::Kind::histogram, "h", "x", 0, {}, {&part, &part}}});
  CHECK(summed.contains("h_bucket{le=\"1.5625e-05\"} 0\nh_bucket{le=\"3.125e-05\"} 2\n"));
  CHECK(summed.ends_with("h_bucket{le=\"+Inf\"} 2\nh_sum 4e-05\nh_count 2\n"));
}

}  // namespace lockstep::admin_server_test
