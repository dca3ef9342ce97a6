// A stand-in for your sign-in page. It saves the user's name, so that a reload needs no network to know it.
import { StrictMode, useState } from "react"
import { createRoot } from "react-dom/client"
import { Classroom } from "./Classroom"

function App() {
  const [user, setUser] = useState(localStorage.getItem("user"))
  const [room, setRoom] = useState("7b")

  async function signIn(name: string) {
    const response = await fetch("/api/sign-in", { method: "POST", body: name })
    if (!response.ok) return alert(`Signing in has failed: ${response.status}`)
    localStorage.setItem("user", name)
    setUser(name)
  }

  return (
    <>
      <nav>
        Sign in as
        <button onClick={() => signIn("anna")}>anna</button>
        <button onClick={() => signIn("ben")}>ben</button>
        Room
        <button onClick={() => setRoom("7b")}>7b</button>
        <button onClick={() => setRoom("8a")}>8a</button>
      </nav>
      {user && <Classroom user={user} room={room} />}
    </>
  )
}

createRoot(document.getElementById("root")!).render(
  <StrictMode>
    <App />
  </StrictMode>,
)
