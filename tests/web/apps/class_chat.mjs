/**
 * A pupil's side of docs/examples/classroom.html, as it runs inside an app. It returns what it has sent and received.
 * `ask(trouble)` lets the test cause that, write as the teacher and notify the pupil, and resolves to a valid token.
 */
export async function classChat({ connect, roomTopic }, servers, options, ask) {
  let token = await ask("sign in")
  const client = await connect(servers, { ...options, token: () => token, timeout: 50 })
  if (options.onActive) options.onActive(() => client.wake())
  const { user } = await client.ask("rights")
  const fill = (pattern) => roomTopic(pattern, "三年级", user)
  const seen = { sent: [], chat: [], typing: [], inbox: [], removed: [], members: [], online: [] }

  let failure
  const read = async (feed, take) => {
    for await (const item of feed) await take(item)
  }
  const follow = (feed, take) => read(feed, take).catch((error) => (failure = error))
  const pause = () => new Promise((resolve) => setTimeout(resolve, 100))
  const until = async (isDone) => {
    for (; !isDone(); await pause()) if (failure) throw failure
  }
  const say = () => {
    const text = `你好 🍵 ${seen.sent.length}`
    seen.sent.push(text)
    return client.publish(fill("class.{room}.{sub}"), text)
  }

  const { device, secret } = await client.push.register("console", "phone", { zone: "Asia/Shanghai", language: "zh" })
  while (!(await client.push.devices()).length) await pause() // the secret is valid once a pusher has applied it
  const page = await client.history(fill("class.{room}.*"), { limit: 1000 })
  seen.chat.push(...page.messages.map((message) => message.text))
  const chat = client.subscribe(fill("class.{room}.*"), { start: page.next, remember: "chat" })
  const typing = client.subscribe(fill("class-typing.{room}.*"), { start: "new" })
  await typing.ready()
  follow(chat, (message) => seen.chat.push(message.text))
  follow(typing, (message) => seen.typing.push(message.text))
  follow(client.rooms.watch({ room: "三年级" }), (member) => seen.members.push(member.user))
  follow(client.presence(fill("class.{room}.*")), (change) => seen.online.push(change.user))
  follow(client.push.inbox({ onRemoved: (id) => seen.removed.push(id) }), (entry) =>
    seen.inbox.push(entry.title) % 2 ? entry.confirm() : client.push.report(entry.id, "opened", { secret }),
  )

  for (const trouble of ["none", "leader dies", "new token", "background"]) {
    await say()
    const calls = [say(), say(), client.publish(fill("class-typing.{room}.{sub}"), trouble)]
    calls.push(client.count(fill("class.{room}.*")))
    let isOver = false
    ask(trouble).then((valid) => ([token, isOver] = [valid, true]))
    for (; !isOver; await pause()) if (calls.length < 100) calls.push(say())
    await Promise.all(calls)
    await client.table("last-read").put(fill("{sub}.{room}"), trouble)
    seen.lastRead = (await client.table("last-read").get(fill("{sub}.{room}"))).text
    await until(() => [seen.chat, seen.typing, seen.inbox].every((list) => list.includes(trouble)))
  }

  for (const _ of [1, 2]) await client.publishOnce("bye", [[fill("class.{room}.{sub}"), "再见"]])
  await until(() => seen.chat.includes("再见") && seen.online.includes(user) && seen.removed.length === 4)
  await client.push.unregister(device, { secret })
  await client.push.unregister(device, { secret })
  await client.push.unregister(device)
  client.close()
  return seen
}
