/** Makes the calls of a classroom's page, and leaves its streams open. */
export async function openPage(client, room) {
  const follow = async (stream) => {
    for await (const _ of stream);
  }
  const { next } = await client.history(room)
  follow(client.subscribe(room, { start: next }))
  follow(client.presence(room))
  follow(client.table("scores").watch())
  await new Promise((onCurrent) => follow(client.push.inbox({ onCurrent })))
  await client.count(room)
  await client.push.countUnread()
  await client.publish(room, "hello")
  await client.publishOnce(crypto.randomUUID(), [[room, "again"]], { timeout: Infinity })
}
