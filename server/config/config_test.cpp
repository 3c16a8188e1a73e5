// SPDX-License-Identifier: Apache-2.0
#include "server/config/config.hpp"

#include <doctest/doctest.h>

#include <algorithm>

#include "base/testing/results.hpp"
#include "runtime/perimeter/codec.hpp"

namespace lockstep::config_test {

TEST_CASE("a dumped configuration round-trips") {
  NodeConfig config;
  config.data = "/var/lib/x \"quoted\"";
  config.durability = Durability::write;
  config.io = io::Backend::epoll;
  config.executors = 3;
  config.pin = true;
  config.seed = 77;
  config.issuers = {{"https://a.test/keys", {"a", "web ios", "", "azp"}}, {"b's keys", {"b", "web"}}};
  NodeConfig read;
  const auto parsed = parse_config(dump_config(config), "dump", read);
  REQUIRE_MESSAGE(parsed.has_value(), parsed.error().message);
  CHECK(dump_config(read) == dump_config(config));
  CHECK(read.data == config.data);
  CHECK(read.seed == 77);
  CHECK(read.issuers.at(0).rules == config.issuers[0].rules);
}

TEST_CASE("an HTTPS URL has a host, and nothing that could alter a request") {
  const auto parts = [](std::string_view text) {
    const auto url = parse_https_url(text);
    return url ? url->endpoint.host + " " + std::to_string(url->endpoint.port) + " " + url->target : "";
  };
  CHECK(parts("https://a.test") == "a.test 443 /");
  CHECK(parts("https://a.test:8443/jwk/a@b?p=1") == "a.test 8443 /jwk/a@b?p=1");
  CHECK(parts("https://[::1]/keys") == "::1 443 /keys");
  for (const char* text :
       {"http://a.test/", "https:///keys", "https://:1/", "https://me@a.test/", "https://a.test/\r\n"})
    CHECK(parts(text).empty());
}

TEST_CASE("a short dump has the 15 keys to learn first, and those that are set") {
  NodeConfig config;
  const auto count_keys = [&] { return std::ranges::count(dump_config(config, DumpedKeys::essential), '#'); };
  CHECK(count_keys() == 15);
  config.batch_buffers = 32;
  CHECK(count_keys() == 16);
  CHECK(dump_config(config, DumpedKeys::essential).contains("[batches]\nbuffers = 32"));
}

TEST_CASE("a dump has all keys, but those of Redis only if the program has Redis commands") {
  NodeConfig config;
  CHECK_FALSE(dump_config(config).contains("Redis"));
  CHECK(dump_config(config).contains("buffers = 16"));
  config.make_resp_codec = [](const CodecContext&, const io::Endpoint*) { return std::unique_ptr<Codec>(); };
  CHECK(dump_config(config).contains("advertise_resp = "));
  config.batch_buffers = 32;
  CHECK(dump_config(config).contains("[batches]\nbuffers = 32"));
}

TEST_CASE("a configuration error reports the line, key and valid values") {
  const auto rejection = [](std::string_view text) {
    NodeConfig config;
    const auto parsed = parse_config(text, "node.toml", config);
    return parsed ? std::string("accepted") : parsed.error().message;
  };
  CHECK(rejection("[node]\n\ndurability = \"maybe\"\n") ==
        "node.toml:3: [node] durability must be one of \"fsync\", \"write\", \"none\"");
  CHECK(rejection("[batches]\nbuffers = 1\n") == "node.toml:2: [batches] buffers must be an integer from 4 to 1024");
  CHECK(rejection("[batches]\nbuffers = \"16\"\n").find("must be an integer") != std::string::npos);
  CHECK(rejection("[node]\nlissten = \"x\"\n").find("unknown key 'lissten' in [node]") != std::string::npos);
  CHECK(rejection("[cluster]\nheartbeat_ms = 5\n").contains("unknown key"));
  CHECK(rejection("[nodes]\n").find("unknown section or key 'nodes'") != std::string::npos);
  CHECK(rejection("data = \"x\"\n").find("unknown section or key 'data'") != std::string::npos);
  CHECK(rejection("[node\n").starts_with("node.toml:1: "));
  CHECK(rejection("[threads]\npin = 1\n").find("true or false") != std::string::npos);
}

TEST_CASE("command-line values are not parsed as TOML, and errors name the flag") {
  NodeConfig config;
  CHECK(set_config("threads.executors", "7", "--executors", config).has_value());
  CHECK(config.executors == 7);
  CHECK(set_config("node.data", "7\n[limits]", "--data", config).has_value());
  CHECK(config.data == "7\n[limits]");
  CHECK(set_config("threads.spin_us", "-1", "--spin-us", config).has_value());
  for (const char* wrong : {"65", "-1", "7\n[limits]", "0x7", "", "7 ", "07", "99999999999999999999"}) {
    const auto set = must_fail(set_config("threads.executors", wrong, "--executors", config));
    CHECK(set.message.starts_with("--executors: must be an integer from 0 to 64, not '"));
  }
  CHECK_FALSE(set_config("node.durability", "maybe", "--durability", config).has_value());
  CHECK(config.executors == 7);
}

TEST_CASE("the error for an unreadable configuration file includes its path") {
  NodeConfig config;
  CHECK(load_config("/", config).error().message == "cannot read the configuration /: EISDIR (Is a directory)");
  CHECK(must_fail(load_config("/nonexistent/node.toml", config)).message.contains("/nonexistent/node.toml"));
}

TEST_CASE("the snapshot quota grows with the message size unless it is set") {
  const auto quota_mib = [](std::uint64_t configured, std::uint32_t message_bytes) {
    NodeConfig config;
    config.executors = 4;
    config.snapshot_quota_bytes = configured;
    derive_sizes(config, Genesis({.message_bytes = message_bytes}, 0), 0);
    return config.snapshot_quota_bytes >> 20U;
  };
  CHECK(quota_mib(0, 1 << 20) == 64);
  CHECK(quota_mib(0, 16 << 20) == 512);
  CHECK(quota_mib(2 << 20, 16 << 20) == 2);
  CHECK(quota_mib(1, 256) == 1);
}

TEST_CASE("validation errors name the invalid setting") {
  NodeConfig config;
  CHECK(validate(config).error().message.find("--data") != std::string::npos);
  config.data = "d";
  CHECK(validate(config).has_value());
  config.max_frame_bytes = 100;
  CHECK(validate(config).error().message.find("max_frame_bytes") != std::string::npos);
  config.max_frame_bytes = 4096;
  config.batch_buffers = 12;
  CHECK(validate(config).error().message.find("power of two") != std::string::npos);
  config.batch_buffers = 16;
  config.max_batch_bytes = 100'000;
  CHECK(validate(config).error().message.find("4096") != std::string::npos);
  config.max_batch_bytes = 1 << 20;
  config.segment_bytes = (16 << 20) + 1;
  CHECK(validate(config).error().message.find("segment_bytes is 16777217") != std::string::npos);
  config.segment_bytes = 16 << 20;
  config.listen = "nonsense";
  CHECK(validate(config).error().message.find("'nonsense'") != std::string::npos);
  config.listen = "127.0.0.1:0";
  config.threads = "many";
  CHECK(validate(config).error().message.find("'many'") != std::string::npos);
}

TEST_CASE("validation rejects malformed and contradictory settings") {
  for (const auto& [text, error] :
       {std::pair{"clients.rate_limit_exempt = '7, ops'", "rate_limit_exempt: 'ops' is not a principal"},
        {"clients.certificate = 'node.pem'", "[clients] TLS needs certificate"},
        {"admin.certificate_key = 'node.key'", "[admin] TLS needs certificate"},
        {"http.advertise = 'https://db1/v1'", "advertise must be a URL without a path"},
        {"http.hosts = 'db1 db2:80'", "hosts: 'db2:80' is not a host name"},
        {"node.io = 'epoll'\nthreads.sqpoll_cpu = 0", "sqpoll_cpu requires io_uring"},
        {"node.on_crash = 'retry'", "on_crash must be skip or halt, not 'retry'"},
        {"genesis.session_reply_bytes = 256", "session_reply_bytes is 256, but must be at least message_bytes"},
        {"genesis.handler_write_bytes = 1048577", "handler_write_bytes is 1048577, but must be a multiple of 16"}}) {
    NodeConfig config;
    config.data = "d";
    REQUIRE_MESSAGE(parse_config(text, "node.toml", config), std::string(text));
    check_error(validate(config), ErrorCode::usage, error);
  }
}

TEST_CASE("an admin address may be a URL with a final slash") {
  const AdminAddress address = must(parse_admin_address("https://127.0.0.1:9000/"));
  CHECK(address.endpoint.text() == "127.0.0.1:9000");
  CHECK(address.uses_tls);
}

TEST_CASE("the number of batch buffers can be set by its name in version 0.3") {
  NodeConfig config;
  REQUIRE(parse_config("[batches]\nslabs = 32\n", "node.toml", config));
  CHECK(config.batch_buffers == 32);
  ::setenv("LOCKSTEP_BATCHES_SLABS", "64", 1);
  CHECK(apply_environment(config));
  ::unsetenv("LOCKSTEP_BATCHES_SLABS");
  CHECK(config.batch_buffers == 64);
}

}  // namespace lockstep::config_test
